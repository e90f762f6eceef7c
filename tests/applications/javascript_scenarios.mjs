// The scenarios of test_javascript.py, which runs each one against a simulated cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "../../dynamo/http/javascript/dynamo.js";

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
  async conflict_needs_a_merge() {
    const carts = new Client(urls).bucket("b");
    const { context, exists, value } = await carts.get("ann");
    assert.deepEqual([exists, value], [false, undefined]);
    await carts.put("ann", ["milk"], { context });
    await carts.put("ann", ["tea"], { context });
    const found = await carts.get("ann");
    assert.deepEqual(union(found.values), ["milk", "tea"]);
    assert.throws(() => found.value, { code: "conflict" });
    await assert.rejects(carts.update("ann", Array.of), { code: "conflict", definite: true });
    await carts.update("ann", (cart) => [...cart, "jam"], { merge: union });
    await carts.delete("ann", { context: found.context });
    assert.deepEqual((await carts.get("ann", { merge: union })).value, ["milk", "tea", "jam"]);
    await assert.rejects(carts.put("ann", [], { ifNoneMatch: true }), { status: 412 });
    await carts.delete("ann");
    assert.equal((await carts.get("ann")).exists, false);

    const cache = new Client(urls).bucket("b", { type: "cache", merge: union });
    await assert.rejects(cache.update("ann", Array.of), /keeps no siblings/);
  },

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
    const [{ ttl_s, modified_at_ms, ...stored }] = (await raw("k")).values;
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

  async lost_response_is_retried_only_where_safe() {
    for (const [type, retryWrites, expected] of [
      [undefined, false, ["1"]],
      [undefined, true, ["1", "2"]],
      ["consistent", false, ["1", "2"]],
    ]) {
      const writes = [];
      const url = await proxy(({ method, headers }) => {
        if (method === "POST" && writes.push(headers) === 1) return "lose";
      });
      const bucket = new Client(url, { retryWrites }).bucket(`b${retryWrites}`, { type });
      const outcome = await bucket.update("k", increment).catch((error) => error.definite);
      assert.equal(outcome, expected.length === 1 ? false : 1);
      const sent = (name) => writes.map((headers) => headers[name]);
      assert.deepEqual(sent("x-dynamo-attempt"), expected);
      assert.equal(new Set(sent("idempotency-key")).size, 1);
      assert.deepEqual((await bucket.get("k")).values, [1]);
    }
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
