// Property tests of the codec. `node codec.mjs NAME SEED COUNT` runs one of them.

import assert from "node:assert/strict";
import { runInNewContext } from "node:vm";

import { decodeEntry, encodeEntry } from "../../dynamo/http/javascript/src/entries.js";
import { parse, stringify } from "../../dynamo/http/javascript/src/json.js";

let state = Number(process.argv[3]) >>> 0;

/** Mulberry32. */
function random() {
  state = (state + 0x6d2b79f5) >>> 0;
  let mixed = Math.imul(state ^ (state >>> 15), state | 1);
  mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
  return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
}

const below = (limit) => Math.floor(random() * limit);
const pick = (choices) => choices[below(choices.length)];
const several = (limit, make) => Array.from({ length: below(limit) }, make);
const digits = (count) => Array.from({ length: count }, () => below(10)).join("");
const roundTrip = (value) => decodeEntry(encodeEntry(value, {}));

const FRAGMENTS = ['"', "\\", "é", "😀", "\ud800", "\0", "1.50", "9007199254740993", "a", ":", "-"];
const text = () => several(4, () => pick(FRAGMENTS)).join("");
const name = () => pick([text(), "__proto__", "constructor", "toJSON", "0", "text"]);

function double() {
  const [bits] = new Float64Array(Uint32Array.of(below(2 ** 32), below(2 ** 32)).buffer);
  return pick([Number.isFinite(bits) ? bits : 0, below(100), random(), -0, 2 ** 53, 1e21, 1e-7]);
}

function ordinary(depth = 0) {
  const leaves = [text, double, () => pick([null, true, false]), () => BigInt(`1${digits(17)}`)];
  const array = () => several(5, () => ordinary(depth + 1));
  const object = () => Object.fromEntries(several(5, () => [name(), ordinary(depth + 1)]));
  return pick(depth > 3 ? leaves : [...leaves, array, array, object, object])();
}

class Money {
  currency = "EUR";
  #cents = 250;
  cents = () => this.#cents;
}
class Price {
  currency = "EUR";
  #cents = 250;
  get cents() {
    return this.#cents;
  }
}
const secrets = new WeakMap();
class Secretive {
  get secret() {
    return secrets.get(this);
  }
}
class Point {
  x = 1;
  get double() {
    return this.#scaled(2);
  }
  #scaled(factor) {
    return this.x * factor;
  }
}
const cyclic = [];
cyclic.push(cyclic, cyclic);

const LOSSY = [
  ...[NaN, Infinity, new Number(NaN), Symbol(), () => 1, Promise.resolve(), /a/, new Error("a")],
  ...[new Map([[1, 2]]), new Set([1]), new Date("soon"), new Blob(["a"]), new ArrayBuffer(1)],
  ...[new Float32Array(1), [Buffer.from("a")], [undefined], new Array(1), "a".match(/a/), cyclic],
  ...[new Money(), new Price(), new (class extends Price {})(), new Secretive(), { [Symbol()]: 1 }],
  Object.create({ inherited: 1 }),
  Object.create(Object.assign(Object.create(null), { inherited: 1 })),
  ...runInNewContext("[new Map([[1, 2]]), new Date(NaN), [new Uint8Array(1)]]"),
];

const CONVERTED = [
  [new Date(0), "1970-01-01T00:00:00.000Z"],
  [new URL("https://example.com/"), "https://example.com/"],
  [new Point(), { x: 1 }],
  [new String("a"), "a"],
  [{ omitted: undefined }, {}],
  [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
  [new Proxy({ a: [1] }, {}), { a: [1] }],
  [runInNewContext("({ a: [1] })"), { a: [1] }],
];

/** Nests an item in ordinary values. Returns a function, so that two items get the same place. */
function somePlace() {
  const layers = several(3, () => [ordinary(3), random() < 0.5]);
  return (item) =>
    layers.reduce((inner, [other, isArray]) => (isArray ? [other, inner] : { other, inner }), item);
}

function numberToken() {
  const whole = pick(["0", "1", `1${digits(below(20))}`]);
  const fraction = pick(["", ".0", ".50", `.${digits(1 + below(24))}`, ".000000000000000001"]);
  return pick(["", "-"]) + whole + fraction + pick(["", "", "", "e2", "E+400", "e-400"]);
}

/** Applies `change` as an update does. */
function updated(stored, change) {
  const numbers = [];
  return stringify(change(parse(stored, numbers)), numbers);
}

const properties = {
  ordinary_value_is_read_back_equal() {
    const value = ordinary();
    assert.deepEqual(roundTrip(value), value);
    const bytes = Uint8Array.from(several(20, () => below(256)));
    const foreign = runInNewContext("Uint8Array").from(bytes);
    assert.deepEqual(roundTrip(pick([bytes, Buffer.from(bytes), foreign])), bytes);
  },

  lossy_value_is_refused_at_any_depth() {
    const value = somePlace()(pick(LOSSY));
    assert.throws(() => roundTrip(value), { code: "bad-request" });
  },

  object_is_stored_in_its_json_form() {
    const [object, expected] = pick(CONVERTED);
    const place = somePlace();
    assert.deepEqual(roundTrip(place(object)), place(expected));
  },

  untouched_numbers_keep_their_digits() {
    const tokens = [numberToken(), numberToken(), numberToken(), "1", "1.000000000000000001"];
    const rows = several(6, (_, id) => `{"id":${id},"price":${pick(tokens)}}`);
    const total = pick(tokens);
    const document = (count, list) => `{"count":${count},"total":${total},"rows":[${list}]}`;
    const stored = document(0, rows);
    const deepCopy = (old) => ({ ...structuredClone(old), count: 1 });
    const cases = [
      [(old) => Object.assign(old, { count: 1 }), document(1, rows)],
      [(old) => ({ ...old, count: 1 }), document(1, rows)],
      [deepCopy, document(1, rows)],
      [(old) => ({ ...old, rows: old.rows.reverse() }), document(0, rows.toReversed())],
      [(old) => ({ ...old, rows: old.rows.slice(1) }), document(0, rows.slice(1))],
      [
        (old) => ({ ...old, rows: [{ id: 9, price: 1 }, ...old.rows] }),
        document(0, ['{"id":9,"price":1}', ...rows]),
      ],
    ];
    for (const [change, expected] of cases) assert.equal(updated(stored, change), expected);
    assert.equal(updated(total, structuredClone), total);
  },

  moved_copies_keep_their_value_or_are_refused() {
    const tokens = ["1.000000000000000001", "1.000000000000000002", `2.5${digits(20)}1`, "7"];
    const rows = several(6, (_, id) => `{"id":${id},"price":${pick(tokens)}}`);
    const copies = (list) => list.map((row) => ({ ...row }));
    const [change, expected] = pick([
      [(list) => copies(list.slice(1)), rows.slice(1)],
      [(list) => copies(list.reverse()), rows.toReversed()],
    ]);
    const isAmbiguous = tokens.slice(0, 2).every((token) => rows.join().includes(token));
    let written;
    try {
      written = updated(`[${rows}]`, change);
    } catch (error) {
      return assert.ok(isAmbiguous && error.code === "bad-request", error);
    }
    assert.equal(written, `[${expected}]`);
  },
};

// Applications add these, and `JSON.stringify` would call them.
BigInt.prototype.toJSON = BigInt.prototype.toString;
Map.prototype.toJSON = () => ({});

for (let count = Number(process.argv[4]); count > 0; count--) properties[process.argv[2]]();
