// The fields that choose the watched key, and read and write it through any node.

import { h } from "../console/lib/dom.js";
import { commands, contextOf, request, run, spreadNews, watch } from "./demo.js";
import { button, select } from "./parts.js";

let chosenNode;
let chosenQuorum = "sloppy";

export function keyBar({ key, nodes }) {
  const names = Object.keys(nodes);
  const node = () => (names.includes(chosenNode) ? chosenNode : names[0]);
  const field = (id) => document.getElementById(id);
  const mode = key.consistent ? "consistent" : chosenQuorum;

  /** A consistent bucket has a different bucket type, so that choice changes the watched key. */
  async function watchTyped(consistent = key.consistent) {
    const [, bucket, typed] = field("key").value.match(/^([^/]+)\/(.+)$/) ?? [];
    if (!typed) throw new Error("Enter the key as bucket/key, for example carts/ann.");
    await watch({ bucket, key: typed, consistent });
    return { bucket, key: typed, consistent };
  }

  function chooseMode(chosen) {
    if (chosen !== "consistent") chosenQuorum = chosen;
    run(() => watchTyped(chosen === "consistent"));
  }

  /** Like any client, the page writes with the context of its last read. */
  async function send(action) {
    const [value, strict] = [field("value").value, mode === "strict"];
    const name = await watchTyped();
    const write = action === "put" && { value, context: contextOf(name) };
    await request({ ...name, action, node: node(), strict, ...write });
  }

  const input = (id, onEnter, props) =>
    h("input", {
      id,
      autocomplete: "off",
      spellcheck: "false",
      onkeydown: (event) => {
        if (event.key === "Enter" && !event.isComposing && !commands.running) run(onEnter);
      },
      ...props,
    });
  return h(
    "div.bar",
    h("h2", h("label", { for: "key" }, "Key")),
    input("key", watchTyped, { value: `${key.bucket}/${key.key}` }),
    select("through", names, node(), (name) => (chosenNode = name)),
    select("as", ["sloppy", "strict", "consistent"], mode, chooseMode),
    button("Get", () => send("get")),
    input("value", () => send("put"), { "aria-label": "Value", placeholder: "value" }),
    button("Put", () => send("put"), { title: "Replaces the values that the last Get returned" }),
    button("Gossip a change", () => spreadNews(node()), { class: "news" }),
  );
}
