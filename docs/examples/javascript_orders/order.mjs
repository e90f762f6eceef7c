// Places one order, and tries again if that fails. `node order.mjs mistaken` or `fixed`.
// In this folder, with Node.js 18 or later:
//
//   dynamo chaos search --check 'node check.mjs' -- node order.mjs mistaken
//   dynamo chaos search --check 'node check.mjs' -- node order.mjs fixed
import { randomUUID } from "node:crypto";

const nodes = process.env.DYNAMO_NODES.split(",");
const order = { headers: { "Content-Type": "application/json" }, body: '{"item": "tea"}' };
const id = randomUUID();

const attempts = {
  // The node chooses a new key each time. But an attempt that failed may have stored the order.
  mistaken: (node) => fetch(`${node}/buckets/orders/keys`, { method: "POST", ...order }),
  // The key is chosen once, so a second attempt stores the same order again.
  fixed: (node) => fetch(`${node}/buckets/orders/keys/${id}`, { method: "PUT", ...order }),
};

const attempt = attempts[process.argv[2]];
for (const node of nodes) {
  if ((await attempt(node).catch(() => null))?.ok) process.exit(0);
}
console.error("the order could not be placed");
process.exit(1);
