// The shopping cart of the Dynamo paper (section 4.4), and then a sign-up, told in steps.

import { h } from "../console/lib/dom.js";
import { listed } from "../console/lib/format.js";
import { request, verb, watch } from "./demo.js";
import { button, isServing, twoSides } from "./parts.js";

const CART = { bucket: "carts", key: "ann" };
const INVITATION =
  "What happens to Ann’s shopping cart when the network splits? The tour first empties carts/ann.";

/** Each step is the text of its button, and a function that does it and returns the caption. */
const STEPS = [
  ["Start the tour", begin],
  ["Split the network", split],
  ["Add milk", () => add("milk", 0, "The write’s dot names the node that coordinated it.")],
  ["Add tea", () => add("tea", 1, "Both sides stay available, and now they disagree.")],
  ["Read strictly", readStrictly],
  ["Heal the network", heal],
  ["Read the cart", read],
  ["Merge the siblings", merge],
  ["Try a sign-up", beginSignUp],
  ["Sign up twice", signUpSloppily],
  ["Sign up consistently", signUpConsistently],
  ["Heal and try again", signUpAgain],
];

/** `found` is the last read of the cart, on which the next writes are based. `name` is signed up for. */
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

/** A request, by default for the cart, without which the tour cannot go on. */
async function must(action, node, fields) {
  const answer = await request({ ...CART, action, node, ...fields });
  if (answer.failed) throw new Error(answer.message);
  return answer;
}

async function begin(state) {
  const names = Object.keys(state.nodes);
  const away = names.filter((name) => !isServing(state, name));
  await watch(CART);
  if (away.length) await verb("start", away.join());
  if ([away, state.cuts, state.delays, state.other_faults].flat().length) await verb("heal");
  await must("delete", names[0]);
  // After an earlier tour, its context lets the writes replace the tombstone.
  tour.found = await must("get", names[0]);
  return "Ann’s cart is empty. The hash of its key picks a partition ▼, and so its primaries.";
}

async function split(state) {
  tour.sides = twoSides(state, Math.min(Object.keys(state.nodes).length - 1, 2));
  await verb("split", ...tour.sides.map(String));
  return "The network splits. All nodes still run, but each side suspects that the other is down.";
}

async function add(value, side, remark) {
  const [node, ...others] = tour.sides[side];
  await must("put", node, { value, context: tour.found.context, w: others.length ? null : 1 });
  return `Ann adds ${value} through ${node}. ${remark}`;
}

async function readStrictly({ place }) {
  for (const side of tour.sides) {
    const { failed } = await request({ ...CART, action: "get", node: side[0], strict: true });
    const beyond = place.primaries.map(({ node }) => node).filter((node) => !side.includes(node));
    if (failed)
      return `A strict read counts only primaries, and ${side[0]} cannot reach ${listed(beyond)}. It refuses, and so shows no stale cart.`;
  }
  return "Both sides answered, so the cluster is no longer split as the tour left it.";
}

async function heal() {
  await verb("heal");
  return "The network is whole again. The hints ✉ went to the primaries that missed a write.";
}

async function read() {
  tour.found = await must("get", tour.sides[0][0]);
  return tour.found.values.length > 1
    ? "Neither write had seen the other, so both are kept as siblings. Nothing is lost."
    : "This read shows no siblings: the cart or the network was changed outside the tour.";
}

async function merge() {
  const { values, context } = tour.found;
  await must("put", tour.sides[0][0], { value: values.join(", "), context });
  return "The shop writes the merged cart with the context of its read. That replaces the siblings.";
}

async function beginSignUp(state) {
  const isTaken = async (name) => (await must("get", tour.sides[0][0], name)).values.length > 0;
  let number = 1;
  do tour.name = { bucket: "users", key: `kim${number++}` };
  while (await isTaken(tour.name)); // by an earlier tour
  await split(state);
  await watch(tour.name);
  return `Carts can be merged, but a user name must have one owner. In a new split, Ann and Bob both want ${tour.name.key}.`;
}

/** Ann or Bob, through the side with this index, writes the name on condition that it is free. */
async function signUp(side) {
  const [person, node] = [["Ann", "Bob"][side], tour.sides[side][0]];
  const fields = { action: "put", node, value: person, if_absent: true };
  return { ...(await request({ ...tour.name, ...fields })), person, side };
}

async function signUpSloppily() {
  const answers = [await signUp(0), await signUp(1)];
  return answers.some(({ failed }) => failed)
    ? "Not both got the name: a side of one node reaches no quorum, not even a sloppy one."
    : "Two winners: each side saw that the name was free, and gave it away. Available, but not consistent.";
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
    ? `In a consistent bucket, ${winner.person} wins and ${loser.person} is refused: only one side can have a majority of the primaries.`
    : "Nobody got the name: a consistent bucket needs a majority of the key’s primaries on one side.";
}

async function signUpAgain() {
  await verb("heal");
  const { person, failed, condition_failed, message } = await signUp(tour.refusedSide);
  if (failed && !condition_failed) throw new Error(message);
  const outcome = failed ? "learns that the name is taken" : "gets the name";
  return `The network is whole, and ${person} ${outcome}. It has one owner, at the price of a refusal in the split.`;
}
