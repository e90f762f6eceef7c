// Programs that the package's declarations must accept or reject. They are never run.

import { BulkError, Client, DELETE, Increment, Members, Write } from "dynamo-kv";

const client = new Client(["http://127.0.0.1:8098"], { timeoutS: 5 });
const carts = client.bucket<{ items: string[] }>("carts", { merge: (values) => values[0] });

const found = await carts.get("ann", { r: "all", allowPartial: true });
// @ts-expect-error: the key may be missing
found.value.items;
if (found.exists) {
  found.value.items.push("tea");
  await carts.put("ann", found.value, { context: found.context, w: 3 });
}
await carts.update("ann", (cart = { items: [] }) => cart, { conditional: true });
for await (const [key, { value }] of carts.range({ prefix: "a" })) value.items.push(key);
for await (const [key, state] of carts.watch({ keys: ["ann"] })) {
  if (state.exists) state.value.items.push(key);
}

await carts.putMany({ ann: { items: [] } });
await carts.putMany(new Map([["ann", { items: [] }]]));
await carts.putMany([["ann", { items: [] }, { ttlS: 60 }]]);
await carts.deleteMany(["ann", ["bob", { context: found.context }]]);
await carts.getMany(new Set(["ann"])).catch((error) => error instanceof BulkError && error.errors);
// @ts-expect-error: a string is one key
await carts.getMany("ann");
// @ts-expect-error: the value has another type
await carts.put("ann", ["tea"]);
// @ts-expect-error: the option is misspelled
await carts.touch("ann", { ttl: 60 });

const stock = client.bucket<number>("stock", { type: "strict" });
const sold = await client.update(
  [
    [stock, "tea"],
    [carts, "ann"],
  ],
  (left = 0, cart) => {
    if (cart) return [new Write(left - cart.items.length, { ttlS: 60 }), DELETE];
  },
);
sold?.[0]?.toFixed();
const keys = [
  [stock, "tea"],
  [carts, "ann"],
] as const;
// @ts-expect-error: each key needs a result of its own type
await client.update(keys, (left) => [left, left]);

await stock.update("tea", (left = 0) => (left > 1 ? new Write(left - 1, { ttlS: 60 }) : DELETE));

const typed = client.bucket("things", { type: "any" });
(await typed.counter("k").increment()) + 1;
(await typed.set("k").get()).value.join();
await typed.map("k").update({ visits: new Increment(), tags: new Members({ add: "a" }), x: null });
// @ts-expect-error: a number could be meant as an increment or as a register
await typed.map("k").update({ visits: 1 });
