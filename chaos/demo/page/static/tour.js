// The shopping cart of the Dynamo paper (section 4.4), and then a sign-up, step by step.

import { h } from "../console/lib/dom.js";
import { listed } from "../console/lib/format.js";
import { request, setLoad, spreadNews, verb, view, watch } from "./demo.js";
import { button, isServing, twoSides } from "./parts.js";

const CART = { bucket: "carts", key: "ann" };
const FIRST_ITEM = "jam";
const INVITATION =
  "What happens to Ann’s shopping cart during a network partition? The tour resets N, R, W and carts/ann.";
const HINTS =
  "The quorum is sloppy, so stand-ins keep the writes for unreachable primaries as hints ✉.";
const TWO_CLOCKS =
  "The table now shows two vector clocks, one on each side. Neither includes the other side’s write.";

/** Each step is the text of its button, and a function that performs it and returns the caption. */
const STEPS = [
  ["Start the tour", begin],
  ["Add jam", addFirst],
  ["Split the network", split],
  ["Watch gossip", gossip],
  ["Add milk", () => add("milk", 0, HINTS)],
  ["Add tea", () => add("tea", 1, TWO_CLOCKS)],
  ["Read strictly", readStrictly],
  ["Heal the network", heal],
  ["Read the cart", read],
  ["Merge the siblings", merge],
  ["Try a sign-up", beginSignUp],
  ["Sign up twice", signUpSloppily],
  ["Sign up consistently", signUpConsistently],
  ["Heal and try again", signUpAgain],
];

/** `found` holds the context for the next write to the cart. `name` is the key of the sign-up. */
const tour = { done: 0, caption: INVITATION, sides: null, found: null, name: null, refusedSide: 0 };

export function tourPanel(state) {
  if (Object.keys(state.nodes).length < 2) return h("p.missing", "Add a node to take the tour.");
  const next = tour.done % STEPS.length;
  const [name, step] = STEPS[next];
  const advance = async () => Object.assign(tour, { caption: await step(state), done: next + 1 });
  const end = () => watch(CART).then(() => Object.assign(tour, { caption: INVITATION, done: 0 }));
  return h(
    "div.tour",
    h(
      "p.caption",
      { role: "status" },
      tour.done > 0 && h("span.muted", `${tour.done}/${STEPS.length} `),
      tour.caption,
    ),
    button(name, advance, { class: "primary" }),
    tour.done > 0 && button("End the tour", end, { class: "link" }),
  );
}

/** Send a request, by default for the cart. Throws if it fails, since the tour cannot continue. */
async function must(action, node, fields) {
  const answer = await request({ ...CART, action, node, ...fields });
  if (answer.failed) throw new Error(answer.message);
  return answer;
}

async function begin(state) {
  const names = Object.keys(state.nodes);
  const away = names.filter((name) => !isServing(state, name));
  await watch(CART);
  if (Object.values(state.switches).includes(false)) await verb("enable");
  if (away.length) await verb("start", away.join());
  if ([away, state.cuts, state.delays, state.other_faults].flat().length) await verb("heal");
  const n = Math.min(names.length, 3);
  await setLoad({ n, r: 2, w: 2 }).catch((error) => {
    // The configured quorums may require the current, higher N.
    if (state.load.n <= n) throw error;
    return setLoad({ r: 2, w: 2 });
  });
  await must("delete", names[0]);
  // After an earlier tour, its context lets the writes replace the tombstone.
  tour.found = await must("get", names[0]);
  view.name = "Ring";
  return "Ann’s cart is empty. Consistent hashing places the key in a ring partition ▼, which determines its N primaries.";
}

async function addFirst({ nodes }) {
  const [node] = Object.keys(nodes);
  tour.found = await must("put", node, { value: FIRST_ITEM, context: tour.found.context });
  return `Ann adds ${FIRST_ITEM} through ${node}, and a quorum of W replicas stores it. Its vector clock need not start at 1, because nodes also count writes to other keys.`;
}

async function split(state) {
  tour.sides = twoSides(state, Math.min(Object.keys(state.nodes).length - 1, 2));
  await verb("split", ...tour.sides.map(String));
  return "The network is partitioned. All nodes are still running, but each side suspects that the other is down.";
}

async function gossip() {
  const [node] = tour.sides[1];
  await spreadNews(node);
  return `Nodes spread membership and settings by gossip with random peers. The Gossip column shows a change from ${node} reaching only its own side.`;
}

async function add(item, side, remark) {
  const [node, ...others] = tour.sides[side];
  const value = `${FIRST_ITEM}, ${item}`;
  await must("put", node, { value, context: tour.found.context, w: others.length ? null : 1 });
  return `Ann adds ${item} through ${node}. ${remark}`;
}

async function readStrictly({ place }) {
  for (const side of tour.sides) {
    const { failed } = await request({ ...CART, action: "get", node: side[0], strict: true });
    const beyond = place.primaries.map(({ node }) => node).filter((node) => !side.includes(node));
    if (failed)
      return `A strict read counts only primaries, and ${side[0]} cannot reach ${listed(beyond)}. It rejects the read instead of returning a stale cart.`;
  }
  return "Both reads succeeded, so the partition, N or R must have been changed outside the tour.";
}

async function heal({ repairs }) {
  await verb("heal");
  if (!repairs.hinted_handoff)
    return "The partition has healed, but the hints ✉ remain because hinted handoff is disabled.";
  return "The partition has healed, and hinted handoff ✉ delivered the missed writes. If a hint is lost, read repair or anti-entropy copies the write from another replica.";
}

async function read() {
  tour.found = await must("get", tour.sides[0][0]);
  return tour.found.values.length > 1
    ? "Neither vector clock included the other, so both carts are kept as siblings. The counters in the table skip numbers, because nodes also count writes to other keys."
    : "This read returned no siblings, so the cart or the network was changed outside the tour.";
}

async function merge() {
  const { values, context } = tour.found;
  const items = new Set(values.flatMap((value) => value.split(", ")));
  await must("put", tour.sides[0][0], { value: [...items].join(", "), context });
  return "The shop writes the merged cart with the vector clock from its read as the context, which replaces both siblings.";
}

async function beginSignUp(state) {
  const isTaken = async (name) => (await must("get", tour.sides[0][0], name)).values.length > 0;
  let number = 1;
  do tour.name = { bucket: "users", key: `kim${number++}` };
  while (await isTaken(tour.name)); // by an earlier tour
  await split(state);
  await watch(tour.name);
  return `Carts can be merged, but a username must have one owner. During a new partition, Ann and Bob both want ${tour.name.key}.`;
}

/** Register the name for Ann (side 0) or Bob (side 1), if it does not exist yet. */
async function signUp(side, options = {}) {
  const [person, node] = [["Ann", "Bob"][side], tour.sides[side][0]];
  const fields = { action: "put", node, value: person, if_absent: true };
  return { ...(await request({ ...tour.name, ...fields, ...options })), person, side };
}

async function signUpSloppily() {
  const sloppy = { sloppy_condition: true };
  const answers = [await signUp(0, sloppy), await signUp(1, sloppy)];
  return answers.some(({ failed }) => failed)
    ? "A sign-up failed, because a single node cannot form a quorum, not even a sloppy one."
    : "Two winners: with a sloppy condition, the name appeared to be free on both sides. That is available, but not consistent.";
}

async function signUpConsistently({ load }) {
  if (load.why_no_consistent) throw new Error(load.why_no_consistent);
  await watch((tour.name = { ...tour.name, consistent: true }));
  const answers = [await signUp(0), await signUp(1)];
  const [winner, loser] = [false, true].map((failed) =>
    answers.find((one) => one.failed === failed),
  );
  tour.refusedSide = loser?.side ?? 1;
  return winner && loser
    ? `In a consistent bucket, ${winner.person} wins and ${loser.person} is rejected: only one side can have a majority of the primaries. Use ‹ to compare the requests.`
    : "Both sign-ups failed: a consistent bucket requires a majority of the key’s primaries on one side.";
}

async function signUpAgain() {
  await verb("heal");
  const { person, failed, condition_failed, message } = await signUp(tour.refusedSide);
  if (failed && !condition_failed) throw new Error(message);
  const outcome = failed ? "learns that the name is taken" : "gets the name";
  return `The partition has healed, and ${person} ${outcome}. The name has one owner, at the cost of a failed request.`;
}
