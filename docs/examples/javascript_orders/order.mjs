// Places one order, and tries again if that fails. `node order.mjs mistaken` or `fixed`.
// In this folder, with Node.js 20 or later:
//
//   dynamo chaos search --check 'node check.mjs' -- node order.mjs mistaken
//   dynamo chaos search --check 'node check.mjs' -- node order.mjs fixed
import { randomUUID } from "node:crypto";

import { Client } from "../../../dynamo/http/javascript/dynamo.js";

function placeOrder(options) {
  const orders = new Client(process.env.DYNAMO_NODES, options).bucket("orders");
  return orders.put(randomUUID(), { item: "tea" });
}

const variants = {
  // Each call chooses a new key. But a call that failed may have stored the order.
  mistaken: () => placeOrder().catch(() => placeOrder()),
  // The client retries with the same key, so a second attempt stores the same order again.
  fixed: () => placeOrder({ retryWrites: true }),
};

await variants[process.argv[2]]();
