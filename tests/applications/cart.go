// Applies changes to a cart with the functions of docs/http/go.md, which the test appends.
// The arguments are the cart's URL, followed by +ITEM to add an item or -ITEM to remove one.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"sort"
	"strings"
	"time"
)

func apply(change string, carts []string) string {
	isInCart := map[string]bool{}
	for _, item := range strings.Fields(strings.Join(carts, " ")) {
		isInCart[item] = true
	}
	isInCart[change[1:]] = change[0] == '+'
	var items []string
	for item, isKept := range isInCart {
		if isKept {
			items = append(items, item)
		}
	}
	sort.Strings(items)
	return strings.Join(items, " ")
}

func main() {
	for _, change := range os.Args[2:] {
		err := update(os.Args[1], func(carts []string) string { return apply(change, carts) })
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
}
