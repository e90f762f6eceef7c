"""Redis's commands on keys, for clients and scripts alike: words in, operations and a reply out."""
