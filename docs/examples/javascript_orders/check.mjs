// Fails if the one order of order.mjs has been stored more than once.
import { Client } from "../../../dynamo/http/javascript/dynamo.js";

const keys = [];
for await (const [key] of new Client(process.env.DYNAMO_NODES).bucket("orders").range()) {
  keys.push(key);
}
console.log(`the store has ${keys.length} orders`);
process.exit(keys.length <= 1 ? 0 : 1);
