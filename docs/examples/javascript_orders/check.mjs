// Fails if the one order of order.mjs has been stored more than once.
const [node] = process.env.DYNAMO_NODES.split(",");
const { keys } = await (await fetch(`${node}/buckets/orders/keys?keys=true`)).json();
console.log(`the store has ${keys.length} orders`);
process.exit(keys.length <= 1 ? 0 : 1);
