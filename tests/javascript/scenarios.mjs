// The scenarios of test_javascript.py, which runs each one against a simulated cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, DELETE, Increment, Members, Write } from "../../dynamo/http/javascript/dynamo.js";

const urls = process.argv[3].split(",");
const [n1, n2, n3] = urls;
const SIDES = ["n1,n2", "n3,n4,n5"];
const KEYS = Array.from({ length: 30 }, (_, number) => `user-${number}`);
const union = (lists) => [...new Set(lists.flat())].sort();
const increment = (count = 0) => count + 1;
const replies = createInterface({ input: process.stdin });

/** Calls a method of the simulation. */
async function simulation(...call) {
  console.log(JSON.stringify(call));
  await once(replies, "line");
}

async function eventually(check) {
  for (const deadline = Date.now() + 40_000; ; await sleep(20)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** Reads or writes an entry without the module. */
async function raw(key, entry) {
  const request = entry && { method: "PUT", body: JSON.stringify(entry) };
  const response = await fetch(`${n1}/buckets/b/keys/${key}/versions`, request);
  const document = await response.json();
  assert.ok(document.values, document.error);
  return document;
}

async function serve(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** A proxy for n1. `intercept` may return "lose" to drop a response, or "refuse" to send none. */
function proxy(intercept) {
  return serve(async (request, response) => {
    const fault = await intercept(request);
    if (fault === "refuse") return request.socket.destroy();
    const { host, connection, ...headers } = request.headers;
    const body = request.method === "POST" ? Buffer.concat(await request.toArray()) : undefined;
    const answer = await fetch(n1 + request.url, { method: request.method, headers, body });
    const text = await answer.text();
    if (fault === "lose") return request.socket.destroy();
    const kept = [...answer.headers].filter(([name]) => /^(x-|etag|content-type)/.test(name));
    response.writeHead(answer.status, Object.fromEntries(kept)).end(text);
  });
}

/** Keeps `seen.values` equal to what a watch has reported. */
function follow(bucket, options) {
  const seen = { values: {}, count: 0 };
  (async () => {
    const onStatus = (status) => (seen.status = status);
    for await (const [key, found] of bucket.watch({ ...options, onStatus })) {
      seen.count++;
      if (found.exists) seen.values[key] = found.value;
      else delete seen.values[key];
    }
  })();
  seen.shows = (values) => eventually(() => assert.deepEqual(seen.values, values));
  return seen;
}

const line = (event) => `${JSON.stringify(event)}\n`;
const stateOf = (key, value) => ({
  key,
  values: [{ value: JSON.stringify(value), content_type: "application/json", modified_at_ms: 1 }],
  context: String(value).slice(0, 20),
});

const scenarios = {
  async concurrent_updates_are_all_applied() {
    for (const type of [undefined, "consistent", "cache"]) {
      const buckets = [n1, n2, n3].map((url) => new Client(url).bucket("b", { type }));
      await Promise.all(KEYS.map((_, at) => buckets[at % 3].update("count", increment)));
      assert.equal((await buckets[0].get("count")).value, KEYS.length);
    }
    const counts = new Client(urls).bucket("b", { merge: (values) => Math.max(...values) });
    await Promise.all(KEYS.map(() => counts.update("merged", increment)));
    assert.deepEqual((await counts.get("merged")).values, [KEYS.length]);
  },

  async update_waits_only_for_a_queue_that_advances() {
    const bucket = new Client(urls).bucket("b");
    const slowly = (count) => sleep(300, increment(count));
    await Promise.all(KEYS.slice(0, 12).map(() => bucket.update("k", slowly, { retryS: 3 })));
    bucket.update("k", () => new Promise(() => {}));
    const stalled = bucket.update("k", increment, { retryS: 0.1 });
    await assert.rejects(stalled, { code: "timeout", definite: true });
    assert.equal((await bucket.get("k")).value, 12);
  },

  async update_keeps_attributes_and_longest_ttl() {
    const { context } = await raw("k");
    const entry = { value: "[1]", content_type: "application/vnd.cart+json", context };
    const links = [["b", "other", "tag"]];
    await raw("k", { ...entry, ttl_s: 900, meta: { a: "1" }, indexes: [["x_bin", "1"]], links });
    await raw("k", { ...entry, ttl_s: 60, meta: { b: "2" }, indexes: [["y_int", "2"]] });
    const bucket = new Client(urls).bucket("b", { merge: union });
    await bucket.update("k", (list) => [...list, 2], { indexes: { y_int: 3 } });
    const [{ ttl_s, ttl_tag, modified_at_ms, ...stored }] = (await raw("k")).values;
    assert.ok(ttl_s > 800 && ttl_s < 900, ttl_s);
    stored.indexes.sort();
    assert.deepEqual(stored, {
      value: "[1,2]",
      content_type: entry.content_type,
      meta: { a: "1", b: "2" },
      indexes: [
        ["x_bin", "1"],
        ["y_int", "3"],
      ],
      links,
    });
  },

  async update_changes_only_what_it_names() {
    const indexes = [
      ["name_bin", "Smith, John"],
      ["team_bin", "red"],
    ];
    for (const merge of [undefined, (values) => Math.max(...values)]) {
      const bucket = new Client(urls).bucket("b", { merge });
      const touch = (ttlS) =>
        fetch(`${n1}/buckets/b/keys/k/touch?ttl_s=${ttlS}`, { method: "POST" });
      await raw("k", { json: 1, indexes, ttl_s: 60, modified_at_ms: 1 });
      await bucket.update("k", (count) => touch(9000).then(() => count + 1), {
        indexes: { team_bin: [] },
      });
      await bucket.put("k", 3, { keep: ["ttl", "indexes"] });
      const { entries, ttlS } = await bucket.get("k");
      assert.deepEqual(entries[0].indexes, indexes.slice(0, 1));
      assert.ok(ttlS > 8000, ttlS);
      const renamed = bucket.update("k", increment, { indexes: { name_bin: "Smith, Jane" } });
      await assert.rejects(renamed, /invalid term/);

      await touch(1);
      assert.equal(await bucket.update("k", () => sleep(1500, 4)), undefined);
      assert.equal((await bucket.get("k")).exists, false);
    }
  },

  async merging_update_starts_over_after_too_many_siblings() {
    const bucket = new Client(n1).bucket("b", { merge: (values) => Math.max(...values) });
    const { context } = await bucket.get("k");
    const keys = Array.from({ length: 100 }, (_, json) => ({ key: "k", json, context }));
    const request = { method: "POST", body: JSON.stringify({ keys }) };
    const fill = () => fetch(`${n1}/buckets/b/bulk/put?w=all`, request).then(() => 0);
    assert.equal(await bucket.update("k", (count) => (count ? count + 1 : fill())), 100);
  },

  async last_item_is_sold_once_in_a_partition() {
    const sides = [n1, n3].map((url) => new Client(url).bucket("b"));
    await raw("tea", { json: 1 });
    await simulation("split", ...SIDES);
    const sell = (bucket) => bucket.update("tea", (left) => (left ? left - 1 : undefined));
    const outcomes = await Promise.allSettled(sides.map(sell));
    const sold = outcomes.filter(({ value }) => value === 0);
    const [{ reason }] = outcomes.filter(({ status }) => status === "rejected");
    assert.deepEqual([sold.length, reason.code], [1, "quorum-not-met"]);
    assert.match(reason.message, /without merge/);
  },

  async values_are_not_mangled() {
    const bucket = new Client(urls).bucket("b");
    const text = '{"id":9007199254740993,"text":"9007199254740993 \\" 1","real":1e+300}';
    await raw("json", { value: text, content_type: "application/json" });
    assert.equal((await bucket.update("json", (value) => value)).id, 9007199254740993n);
    assert.equal((await raw("json")).values[0].value, text);
    await raw("text", { value: "1" });
    await bucket.update("text", (value) => `${value}é`);
    assert.equal((await raw("text")).values[0].value, "1é");
    const large = 2n ** 53n + 1n;
    const numbers = [2 ** 70, 0.1 + 0.2, large, -large, [large], [0, large], { n: -large }];
    const longBytes = Uint8Array.from({ length: 20_000 }, (_, index) => index % 251);
    const bytes = [Uint8Array.of(255, 0), Uint8Array.of(49), longBytes];
    await raw("spaced", { value: `[\n\t${large}]`, content_type: "application/json" });
    assert.deepEqual((await bucket.get("spaced")).value, [large]);
    for (const value of [null, "", ...numbers, ...bytes]) {
      await bucket.put("k", value);
      assert.deepEqual((await bucket.get("k")).value, value);
    }
    await raw("broken", { value: "{", content_type: "application/json" });
    await assert.rejects(bucket.update("broken", Array.of), { code: "undecodable" });
    for (const value of [undefined, NaN, { set: new Set() }, Promise.resolve()]) {
      await assert.rejects(bucket.put("k", value), { code: "bad-request" });
    }
  },

  async keys_and_options_work_or_are_refused() {
    const bucket = new Client(urls).bucket("a/b +");
    const keys = ["\0", "%2e", "+", "...", "a b", "a/b?c#d", "é😀", Uint8Array.of(255)];
    for (const [at, key] of keys.entries()) await bucket.put(key, at);
    const listed = [];
    for await (const [key, found] of bucket.range()) listed.push([found.value, key]);
    assert.deepEqual(listed, [...keys.entries()]);
    const watch = follow(bucket, { keys: keys.slice(0, -1) });
    await watch.shows(Object.fromEntries(keys.slice(0, -1).map((key, at) => [key, at])));

    const refusal = { code: "bad-request", status: 0, definite: true };
    for (const key of ["", ".", "..", Uint8Array.of(46), "\ud800", 5, undefined]) {
      await assert.rejects(bucket.put(key, 1), refusal);
    }
    for (const options of [{ ttl: 5 }, { ttlS: "5" }, { context: null }, { context: "" }, "x"]) {
      await assert.rejects(bucket.put("k", 1, options), refusal);
    }
    await assert.rejects(bucket.watch({}).next(), refusal);
    assert.throws(() => new Client("127.0.0.1"), refusal);
    assert.throws(() => new Client("http://db.invalid", { user: "a", password: "b" }), /https/);
    const untyped = new Client(urls).bucket("b", { type: "absent" });
    await assert.rejects(untyped.get("k"), { code: "unknown-bucket-type", status: 404 });
    await assert.rejects(untyped.watch({ prefix: "" }).next(), { code: "unknown-bucket-type" });
  },

  async range_pages_in_both_directions() {
    const bucket = new Client(urls).bucket("b");
    const keys = Array.from({ length: 230 }, (_, number) => `m/${1000 + number}`);
    const entries = keys.map((key, at) => ({ key, json: at, indexes: [["at_int", String(at)]] }));
    const body = JSON.stringify({ keys: entries });
    await fetch(`${n1}/buckets/b/bulk/put?w=all`, { method: "POST", body });
    async function list(options) {
      const listed = [];
      for await (const [key] of bucket.range(options)) listed.push(key);
      return listed;
    }
    assert.deepEqual(await list({ prefix: "m/" }), keys);
    assert.deepEqual(await list({ reverse: true, limit: 210 }), keys.slice(20).reverse());
    assert.deepEqual(await list({ end: keys[1], reverse: true }), [keys[1], keys[0]]);
    assert.deepEqual(await list({ index: "at_int", start: 9, end: 10 }), keys.slice(9, 11));
  },

  async partition_loses_no_update_and_hides_no_key() {
    const [left, right] = [n1, n3].map((url) => new Client(url).bucket("b", { merge: union }));
    const plain = new Client(n1).bucket("b");
    for (const key of KEYS) await raw(key, { json: ["a"] });
    const watch = follow(left, { prefix: "" });
    const mobile = follow(new Client([n1, n3]).bucket("b", { merge: union }), { prefix: "" });
    await watch.shows(Object.fromEntries(KEYS.map((key) => [key, ["a"]])));
    await simulation("split", ...SIDES);
    await eventually(() => assert.deepEqual(watch.status.unreachable, ["n3", "n4", "n5"]));
    await eventually(() => assert.deepEqual(mobile.status.unreachable, ["n1", "n2"]));

    const reads = await Promise.allSettled(KEYS.map((key) => plain.get(key)));
    const outcomes = new Set(reads.map(({ value, reason }) => reason?.code ?? value.value[0]));
    assert.deepEqual(outcomes, new Set(["a", "quorum-not-met"]));
    const hidden = KEYS[reads.findIndex((read) => read.reason)];
    await assert.rejects(plain.update(hidden, Array.of), { code: "quorum-not-met" });
    const unchanged = left.update(hidden, () => undefined);
    await assert.rejects(unchanged, { code: "quorum-not-met" });
    assert.deepEqual((await new Client([n1, n3]).bucket("b").get(hidden)).value, ["a"]);
    assert.equal(Object.keys(watch.values).length, KEYS.length);

    for (const key of KEYS) {
      await left.update(key, (list = []) => [...list, "b"]);
      await right.update(key, (list = []) => [...list, "c"]);
    }
    await simulation("recover");
    const merged = Object.fromEntries(KEYS.map((key) => [key, ["a", "b", "c"]]));
    await watch.shows(merged);
    await mobile.shows(merged);
  },

  async requests_leave_dead_and_frozen_nodes() {
    const refusing = await proxy(() => "refuse");
    const frozen = await serve(() => {});
    await new Client([refusing, frozen, n1]).bucket("b").put("k", 1);
    const hurried = new Client(frozen, { timeoutS: 0.2 }).bucket("b");
    await assert.rejects(hurried.put("k", 2), { code: "timeout", definite: false });
    await assert.rejects(hurried.put("k", 2), { code: "timeout", definite: true });
    const bucket = new Client(urls).bucket("b");
    await bucket.update("k", increment);
    await simulation("kill", "n1");
    assert.equal(await bucket.update("k", increment), 3);
  },

  async redirected_write_is_not_reported_as_done() {
    const target = await proxy(() => {});
    const moved = await serve((request, response) => {
      response.writeHead(301, { location: target + request.url }).end();
    });
    const bucket = new Client(moved).bucket("b");
    const refusal = { code: "unreachable", definite: true, message: /redirect/ };
    await assert.rejects(bucket.put("k", 1), refusal);
    await assert.rejects(bucket.update("k", increment), refusal);
    await new Client([moved, n1]).bucket("b").update("k", increment);
    assert.equal((await raw("k")).values[0].value, "1");
  },

  async write_is_one_request() {
    const requests = [];
    const url = await proxy(({ method, url }) => void requests.push(`${method} ${url}`));
    const client = new Client(url);
    const bucket = client.bucket("b");
    await bucket.put("k", 1);
    await bucket.put("k", 2, { indexes: { a_bin: "a" } });
    await bucket.touch("k", { ttlS: 60 });
    await bucket.update("k", increment);
    await bucket.delete("k");
    await client.bucket("b", { type: "sets" }).set("k").add("a");
    const methods = requests.splice(0).map((request) => request.split(" ")[0]);
    assert.deepEqual(methods, ["POST", "POST", "POST", "GET", "POST", "POST", "POST"]);

    const consistent = new Client([url, n2]).bucket("b", { type: "consistent" });
    for (const key of KEYS) await consistent.put(key, 1);
    assert.equal(requests.length, KEYS.length + 1);
  },

  async first_write_corrects_a_wrong_clock() {
    // A write that is dated before the nodes started could be a copy that they have forgotten.
    await sleep(5000);
    const { now } = Date;
    for (const skewS of [-1e9, -3600, -45, -5, 45, 3600]) {
      Date.now = () => now() + 1000 * skewS;
      await new Client(n1).bucket("b").put(`put${skewS}`, 1);
      await new Client(n1).bucket("b").update(`update${skewS}`, increment);
      const counter = new Client(n1).bucket("b", { type: "counters" }).counter(`${skewS}`);
      assert.equal(await counter.increment(), 1);
      for (const call of ["put", "update"]) {
        assert.equal((await raw(`${call}${skewS}`)).values.length, 1);
      }
    }
  },

  async objects_work_behind_proxies() {
    const wrap = (item) =>
      Object(item) === item && /Object|Array/.test(Object.prototype.toString.call(item))
        ? new Proxy(item, { get: (...access) => wrap(Reflect.get(...access)) })
        : item;
    const client = wrap(new Client(urls));
    const bucket = wrap(client.bucket("b", { type: "consistent" }));
    await bucket.put("k", wrap({ items: ["milk"] }));
    const found = wrap(await bucket.get("k"));
    found.value.items.push("tea");
    await bucket.put("k", found.value, wrap({ context: found.context }));
    await client.update(wrap([[bucket, "k"]]), (cart) => [wrap({ ...cart, paid: true })]);
    const plain = await bucket.get("k");
    assert.deepEqual(plain.value, { items: ["milk", "tea"], paid: true });
    assert.deepEqual(structuredClone(plain), plain);
    const set = wrap(client.bucket("b", { type: "sets" }).set("k"));
    await set.add(wrap(["a"]));
    assert.deepEqual((await set.get()).value, ["a"]);
  },

  async foreign_exception_passes_through() {
    const bucket = new Client(urls).bucket("b");
    await bucket.put("k", 1);
    const thrown = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC" });
    globalThis.fetch = () => Promise.reject(thrown);
    for (const call of [
      () => bucket.get("k"),
      () => bucket.put("k", 1),
      () => bucket.update("k", increment),
      () => bucket.getMany(["k"]),
      () => bucket.deleteMany(["k"]),
      () => bucket.counter("k").get(),
      () => bucket.range().next(),
      () => bucket.watch({ prefix: "" }).next(),
    ]) {
      await assert.rejects(call, (error) => error === thrown);
    }
  },

  async cart_keeps_the_changes_of_both_sides() {
    const [left, right] = [n1, n3].map((url) => new Client(url).bucket("b", { type: "sets" }));
    for (const key of KEYS) await left.set(key).add(["milk", "tea", "jam"], { w: "all" });
    await simulation("split", ...SIDES);
    const expected = {};
    async function edit(cart, added, removed) {
      const { exists } = await cart.get({ allowPartial: true });
      if (exists) await cart.remove(removed);
      else await assert.rejects(cart.remove(removed), { code: "quorum-not-met", definite: true });
      await cart.add(added);
      return exists ? [added] : [added, removed];
    }
    for (const key of KEYS) {
      const kept = [edit(left.set(key), "left", "milk"), edit(right.set(key), "right", "tea")];
      expected[key] = union([["jam"], ...(await Promise.all(kept))]);
    }
    assert.ok(Object.values(expected).some((cart) => cart.length === 3));
    await simulation("recover");
    await follow(left, { prefix: "" }).shows(expected);
  },

  async data_types_are_decoded_in_every_read() {
    const client = new Client(urls);
    const many = Array.from({ length: 2500 }, (_, number) => `m${1000 + number}`);
    const changes = {
      n: new Increment(2n ** 60n),
      tags: new Members({ add: "a" }),
      in: { b: true },
    };
    for (const [type, write, expected] of [
      ["counters", (bucket) => bucket.counter("k").increment(2n ** 60n), 2n ** 60n],
      ["sets", (bucket) => bucket.set("k").add(many), many],
      [
        "maps",
        (bucket) => bucket.map("k").update(changes),
        { n: 2n ** 60n, tags: ["a"], in: { b: true } },
      ],
    ]) {
      const bucket = client.bucket("b", { type });
      const watch = follow(bucket, { keys: ["k"] });
      await write(bucket);
      await watch.shows({ k: expected });
      assert.deepEqual((await bucket.get("k")).value, expected);
      assert.deepEqual((await bucket.getMany(["k"]))[0].value, expected);
      assert.deepEqual((await bucket.range().next()).value[1].value, expected);
      await assert.rejects(bucket.update("k", increment), /data type/);
    }
    const counters = client.bucket("b", { type: "counters" });
    const watch = follow(counters, { keys: ["small"] });
    for (const small of [1, 2, 3]) {
      await counters.counter("small").increment();
      await watch.shows({ small });
    }
  },

  async bulk_calls_span_pages_and_report_each_key() {
    const bucket = new Client(urls).bucket("b");
    const keys = Array.from({ length: 1100 }, (_, number) => `k${number}`);
    const large = ["a", "b", "c"].map((key) => [key, key.repeat(1_500_000)]);
    const writes = [...keys.map((key) => [key, key]), ["k0", "again"], ["bad", NaN], ...large];
    const error = await bucket.putMany(writes).catch((error) => error);
    assert.deepEqual([[...error.errors.keys()], error.definite], [[1101], false]);
    const found = await bucket.getMany([...keys, "bad", "a", "b", "c"]);
    const expected = ["again", ...keys.slice(1), undefined, ...large.map(([, value]) => value)];
    assert.ok(found.every(({ value }, index) => value === expected[index]));
    assert.deepEqual(await bucket.deleteMany(["k1", "bad"]), [true, false]);
  },

  async delete_prefix_reports_concurrent_writes_and_failures() {
    for (const type of ["default", "consistent"]) {
      const bucket = new Client(n1).bucket("b", { type });
      await bucket.putMany({ "a:1": 1, "a:2": 2 });
      let beforeDelete = () => bucket.update("a:2", increment);
      const url = await proxy((request) => request.url.includes("bulk/delete") && beforeDelete());
      const proxied = new Client(url).bucket("b", { type });
      const remaining = [];
      const done = await proxied.deletePrefix("a:", { onRemaining: (key) => remaining.push(key) });
      assert.deepEqual([done, remaining], [{ deleted: 1, changed: 1, failed: 0 }, ["a:2"]]);
      assert.deepEqual((await bucket.get("a:2")).values, [3]);
      beforeDelete = () => "refuse";
      const progress = { deleted: 0, changed: 0, failed: 1 };
      await assert.rejects(proxied.deletePrefix("a:"), { code: "incomplete", progress });
    }
  },

  async transfers_keep_the_total() {
    const names = KEYS.slice(0, 3);
    const accountsOf = (client) => client.bucket("b", { type: "consistent" });
    const keysOf = (client, ...keys) => keys.map((key) => [accountsOf(client), key]);
    const clients = [n1, n2, n3].map((url) => new Client(url));
    await accountsOf(clients[0]).putMany(names.map((name) => [name, 100]));
    const transfer = (client, index) =>
      client.update(keysOf(client, names[index % 3], names[(index + 1) % 3]), (source, target) => [
        source - index,
        target + index,
      ]);
    const audit = (client) =>
      client.update(keysOf(client, ...names), (a, b, c) => assert.equal(a + b + c, 300));
    await Promise.all(
      clients.flatMap((client) =>
        [1, 2, 3].flatMap((index) => [transfer(client, index), audit(client)]),
      ),
    );
    const balances = await clients[0].update(keysOf(clients[0], ...names), (...all) => all);
    assert.deepEqual(balances, [97, 106, 97]);
  },

  async transaction_applies_each_kind_of_result() {
    const client = new Client(urls);
    const bucket = client.bucket("b", { type: "consistent" });
    const keys = ["kept", "moved", "new", "same", "missing"].map((key) => [bucket, key]);
    await bucket.put("kept", { n: 1 }, { ttlS: 900, indexes: { a_bin: "a" } });
    const price = '{"price":1.000000000000000001}';
    const headers = { "Content-Type": "application/json" };
    await fetch(`${n1}/types/consistent/buckets/b/keys/moved`, {
      method: "PUT",
      headers,
      body: price,
    });
    await bucket.put("same", 1);
    const { context } = await bucket.get("same");
    const values = await client.update(keys, (kept, moved, _, same) => [
      new Write({ n: kept.n + 1 }, { indexes: { b_int: 2 } }),
      DELETE,
      new Write(moved, { ttlS: 60 }),
      same,
      undefined,
    ]);
    assert.deepEqual(values, [{ n: 2 }, undefined, { price: 1 }, 1, undefined]);
    const [kept, moved, created, same] = await bucket.getMany(keys.map(([, key]) => key));
    assert.deepEqual(kept.entries[0].indexes.flat().sort(), ["2", "a", "a_bin", "b_int"]);
    assert.ok(kept.ttlS > 800 && created.ttlS <= 60);
    assert.deepEqual(
      [moved.exists, created.entries[0].value, same.context],
      [false, price, context],
    );

    const refusal = { code: "bad-request", definite: true };
    for (const [wrongKeys, change] of [
      [[keys[0]], (value) => void value.n++],
      [[keys[0]], () => [1, 2]],
      [[keys[0], keys[0]], () => [1, 2]],
      [[[new Client(urls).bucket("b", { type: "consistent" }), "k"]], () => [1]],
      [[[client.bucket("b"), "k"]], () => [1]],
      [[], () => []],
    ]) {
      await assert.rejects(client.update(wrongKeys, change), refusal);
    }
    for (const instruction of [new Write(1), DELETE]) {
      await assert.rejects(bucket.put("kept", instruction), /only the function of an update/);
    }
    assert.deepEqual((await bucket.get("kept")).value, { n: 2 });
  },

  async transaction_drops_the_exception_of_a_stale_attempt() {
    const client = new Client(n1);
    const bucket = client.bucket("b", { type: "consistent" });
    const other = new Client(n2).bucket("b", { type: "consistent" });
    const seen = [];
    const update = client.update([[bucket, "k"]], async (value) => {
      if (seen.push(value) === 1) await other.put("k", 1);
      throw new Error(`saw ${value}`);
    });
    await assert.rejects(update, { message: "saw 1" });
    assert.deepEqual(seen, [undefined, 1]);
  },

  async transaction_survives_a_lost_response_and_fails_in_a_minority() {
    let commits = 0;
    const lossy = await proxy(({ url }) => url.startsWith("/transactions") && !commits++ && "lose");
    const addOne = (url) => {
      const client = new Client(url);
      const bucket = client.bucket("b", { type: "consistent" });
      return client.update(
        ["a", "b"].map((key) => [bucket, key]),
        (a, b) => [increment(a), increment(b)],
      );
    };
    assert.deepEqual([await addOne(lossy), commits], [[1, 1], 2]);
    await simulation("split", "n1", "n2,n3,n4,n5");
    await assert.rejects(addOne(n1), { status: 503, definite: true });
    await simulation("recover");
    assert.deepEqual(await eventually(() => addOne(n2)), [2, 2]);
  },

  async watch_reports_large_values_and_deletes_during_a_reconnect() {
    const writer = new Client(n3).bucket("b");
    const large = "x".repeat(100_000);
    await writer.put("gone", 1);
    await writer.put("kept", 2);
    const watch = follow(new Client(n1).bucket("b"), { prefix: "" });
    await watch.shows({ gone: 1, kept: 2 });
    await writer.put("large", large);
    await watch.shows({ gone: 1, kept: 2, large });
    await simulation("kill", "n1");
    await eventually(() => assert.ok(watch.status.isReconnecting));
    await writer.delete("gone");
    await simulation("recover");
    await watch.shows({ kept: 2, large });
    await eventually(() => assert.ok(watch.status.isSynced));
    assert.equal(watch.count, 4);
  },

  async missed_quorum_begins_with_the_plain_explanation() {
    const riak = "W-value unsatisfied: 1/2";
    for (const [code, rest, explanation, message] of [
      ["quorum-not-met", "\nw needs 2: retry", "w needs 2: retry", `w needs 2 (${riak}): retry`],
      ["quorum-not-met", "\nn2 failed", "", `too few replicas responded (${riak})\nn2 failed`],
      ["out-of-space", "\nn1 has no disk space", "", `n1 has no disk space (${riak})`],
    ]) {
      const url = await serve((_, response) => {
        response.writeHead(503, { "X-Dynamo-Error": code, "X-Dynamo-Explanation": explanation });
        response.end(`${riak}${rest}\n`);
      });
      await assert.rejects(new Client(url).bucket("b").get("k"), { code, message });
    }
  },

  async watch_keeps_a_key_that_it_cannot_read() {
    const ended = { ended: true, code: "not-ready", error: "stopping" };
    const connections = [
      [stateOf("a", 1), stateOf("b", 2), stateOf("c", 3), { synced: true }, ended],
      [
        { key: "a", code: "quorum-not-met", error: "no quorum" },
        { key: "b", values: [], clock: {}, primaries: 0 },
        { synced: true, partial: true },
      ],
    ];
    let stream;
    const url = await serve((_, response) => {
      stream = response;
      response.write(connections.shift().map(line).join(""));
    });
    const watch = follow(new Client(url).bucket("b"), { prefix: "" });
    await eventually(() => assert.deepEqual(Object.keys(watch.status.keyErrors), ["a", "b"]));
    assert.equal(watch.status.isSynced, false);
    stream.write(line(stateOf("a", 4)));
    await watch.shows({ a: 4, b: 2, c: 3 });
  },

  async large_value_is_read_until_all_primaries_respond() {
    let isHealed = false;
    const url = await serve((request, response) => {
      if (request.url.includes("/watch")) response.write(line({ key: "k", too_large: true }));
      else if (!isHealed && request.url.includes("pr=all")) response.writeHead(503).end();
      else response.end(line(stateOf("k", isHealed ? "new" : "old")));
    });
    const watch = follow(new Client(url).bucket("b"), { keys: ["k"] });
    await watch.shows({ k: "old" });
    isHealed = true;
    await watch.shows({ k: "new" });
  },

  async watch_leaves_a_silent_node() {
    const { setTimeout } = globalThis;
    globalThis.setTimeout = (callback, ms) => setTimeout(callback, ms === 20_000 ? 500 : ms);
    const silent = await serve((_, response) => response.write(line({ synced: true })));
    await raw("k", { json: 1 });
    await follow(new Client([silent, n1]).bucket("b"), { prefix: "" }).shows({ k: 1 });
  },

  async slow_loop_skips_states_in_bounded_memory() {
    const padding = "x".repeat(60_000);
    let stream;
    let reads = 0;
    const url = await serve((request, response) => {
      const key = request.url.match(/keys\/(\w+)/)?.[1];
      if (key) return response.end(line(stateOf(key, ++reads)));
      stream = response;
      response.write(line(stateOf("first", 0)));
    });
    const stop = new AbortController();
    const watch = new Client(url).bucket("b").watch({ prefix: "", signal: stop.signal });
    await watch.next();
    const send = (event) => new Promise((resolve) => stream.write(line(event), resolve));
    for (let count = 1; count <= 100; count++) await send(stateOf("busy", count));
    for (let number = 0; number < 1000; number++) await send(stateOf(`k${number}`, padding));
    await sleep(500);
    assert.equal((await watch.next()).value[1].value, 100);
    for (let number = 0; number < 1000; number++) await watch.next();
    assert.ok(reads > 500, `only ${reads} values were dropped`);
    const [last, closed] = [watch.next(), once(stream, "close")];
    stop.abort();
    assert.ok((await last).done);
    await closed;
  },
};

await scenarios[process.argv[2]]();
process.exit(0);
