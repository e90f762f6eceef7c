// The steps of the tour: the shopping cart of the Dynamo paper (section 4.4), and then a sign-up.

import { listed, many } from "../console/lib/format.js";
import { copiesOf, includesAll } from "./clocks.js";
import { kept, observeUntil, request, resetBucket, spreadNews, verb, view } from "./demo.js";
import { hasLearned, lastChange } from "./gossip.js";
import { resetCluster, showKey, stage, valuesAt } from "./tour-scene.js";

export const CART = { bucket: "carts", key: "ann" };
const [JAM, MILK, TEA, MERGED] = ["jam", "jam, milk", "jam, tea", "jam, milk, tea"];
const PEOPLE = ["Ann", "Bob"];

/** What later steps need: the cart as last read or written, and the latest sign-up of each person. */
const story = kept("story", { cart: null, signUps: [], consistentProperties: null });

const winners = () => story.signUps.filter(({ failed }) => !failed).map(({ person }) => person);
const whole = (...values) => ({ shows: () => values });
const apart = (...values) => ({
  ...whole(...values),
  isSplit: true,
  mayShow: [JAM],
  shared: [JAM],
});
const SIGNED_UP = { shows: winners, mayShow: PEOPLE, isSplit: true };

/**
 * `act(state)` performs a step, and leaves the cluster in `scene` (see `deviations`), which is the
 * precondition of the next step. `caption(state, result)` may rely on that scene. It takes anything
 * else from the current state, or reports the result of `act` in the past tense.
 */
export const STEPS = [
  ["Start the tour", begin, whole(), describePlacement, true],
  ["Add jam", addJam, whole(JAM), describeReplicas],
  ["Split the network", split, apart(JAM), describeSplit],
  ["Watch gossip", gossip, apart(JAM), describeGossip],
  ["Add milk", () => add(MILK, 0), apart(MILK), describeHints],
  ["Add tea", () => add(TEA, 1), apart(MILK, TEA), describeClocks],
  ["Read strictly", readStrictly, apart(MILK, TEA), describeStrictRead],
  ["Heal the network", () => verb("heal"), whole(MILK, TEA), describeHandoff],
  ["Read the cart", read, whole(MILK, TEA), describeSiblings],
  ["Merge the siblings", merge, whole(MERGED), describeMerge],
  ["Try a sign-up", beginSignUp, { isSplit: true }, describeName, true],
  ["Sign up twice", () => signUpBoth({ sloppy_condition: true }), SIGNED_UP, describeSloppy],
  ["Sign up consistently", signUpConsistently, SIGNED_UP, describeConsistent],
  ["Heal and try again", signUpAgain, { ...SIGNED_UP, isSplit: false }, describeOwner],
].map(([button, act, scene, caption, beginsChapter]) => ({
  button,
  act,
  scene,
  caption,
  beginsChapter,
}));

const nodesWith = ({ nodes }, isWanted) =>
  Object.keys(nodes).filter((name) => copiesOf(nodes[name]).some(isWanted));
const holds = (copy, value) => copy.values.some(({ text }) => text === value);
const primariesOf = ({ place }) => place.primaries.map(({ node }) => node);

/** Send a request, by default for the watched key. Throws if it fails, which fails the step. */
async function must(action, node, fields) {
  const answer = await request({ ...stage.key, action, node, ...fields });
  if (answer.failed) throw new Error(answer.message);
  return answer;
}

async function begin(state) {
  await resetCluster(state);
  await showKey(CART);
  await must("delete", stage.nodes[0]);
  // After an earlier tour, this context lets the writes replace the tombstone.
  await read();
  view.name = "Ring";
}

function describePlacement(state) {
  return `Ann’s cart is empty. Consistent hashing places the key in ring partition ${state.place.partition} ▼, whose primaries are ${listed(primariesOf(state))}.`;
}

async function addJam() {
  story.cart = await must("put", stage.nodes[0], { value: JAM, context: story.cart.context });
}

function describeReplicas(state) {
  const holders = nodesWith(state, (copy) => holds(copy, JAM));
  return `Ann added jam through ${stage.nodes[0]}, and it is stored on ${listed(holders)}. Its vector clock need not start at 1, because nodes also count writes to other keys.`;
}

function split() {
  return verb("split", ...stage.sides.map(String));
}

function describeSplit({ nodes }) {
  const trusts = (name, side) =>
    nodes[name].report.gossip.members.some(
      (one) => side.includes(one.node) && one.opinion === "up",
    );
  const unaware = stage.sides.flatMap((side, index) =>
    side.filter((name) => trusts(name, stage.sides[1 - index])),
  );
  const belief = unaware.length
    ? `${listed(unaware)} cannot tell yet`
    : "each side suspects that the other is down";
  return `The network is partitioned. All nodes are still running, but ${belief}.`;
}

/** Returns the id of the change that was the latest before. */
async function gossip({ nodes }) {
  const earlier = lastChange(nodes)?.id;
  await spreadNews(stage.sides[1][0]);
  await observeUntil((state) => lastChange(state.nodes)?.id !== earlier);
  return earlier;
}

function describeGossip({ nodes }, earlier) {
  const lesson = "Nodes spread membership and settings by gossip with random peers.";
  const change = lastChange(nodes);
  if (!change || change.id === earlier) return `${lesson} No node has reported the change yet.`;
  const missed = stage.nodes.filter((name) => !hasLearned(nodes[name].report.gossip, change));
  const isOneSide = stage.sides.some((side) => side.join() === missed.join());
  const reach = missed.length ? `has not reached ${listed(missed)}` : "has reached every node";
  return `${lesson} The Gossip column shows that the latest change ${reach}${isOneSide ? ", on the other side of the partition" : ""}.`;
}

/** Returns the route of the write in words. A node that is alone can only meet a quorum of one. */
async function add(value, side) {
  const [node, ...others] = stage.sides[side];
  await must("put", node, { value, context: story.cart.context, w: others.length ? null : 1 });
  return others.length ? `through ${node}` : `through ${node} alone, with W=1`;
}

function describeHints({ nodes }, route) {
  const copies = Object.values(nodes).flatMap(copiesOf);
  const targets = copies.filter((copy) => holds(copy, MILK)).flatMap((copy) => copy.hint_for ?? []);
  const hints = targets.length
    ? `The quorum is sloppy, so the write is kept in hints ✉ for ${listed(targets)}, which it could not reach.`
    : "No node holds a hint for this write.";
  return `Ann added milk ${route}. ${hints}`;
}

function describeClocks({ nodes }, route) {
  const copies = Object.values(nodes).flatMap(copiesOf);
  const clocks = copies.some(({ clock }) => includesAll(nodes, clock))
    ? "One vector clock in the table includes all the writes."
    : "The two sides now have different vector clocks, and neither includes the other side’s write.";
  return `Ann added tea ${route}. ${clocks}`;
}

/** Returns the first side on which the read fails, with the error. */
async function readStrictly() {
  for (const side of stage.sides) {
    const answer = await request({ ...CART, action: "get", node: side[0], strict: true });
    if (answer.failed) return { ...answer, side };
  }
}

function describeStrictRead(state, failure) {
  const lesson = "A strict read counts only primaries";
  if (!failure) return `${lesson}, and each side reached enough of them.`;
  const { side, message, is_unknown } = failure;
  const beyond = primariesOf(state).filter((node) => !side.includes(node));
  return !is_unknown && primariesOf(state).length - beyond.length < state.load.r
    ? `${lesson}, and ${side[0]} cannot reach ${listed(beyond)}. It rejected the read instead of returning a stale cart.`
    : `The strict read through ${side[0]} did not succeed. ${message}`;
}

function describeHandoff(state) {
  const waiting = nodesWith(state, (copy) => copy.hint_for);
  const complete = nodesWith(state, (copy) => holds(copy, MILK) && holds(copy, TEA));
  const progress = waiting.length
    ? `hints ✉ for the cart remain on ${listed(waiting)}`
    : `both writes are on ${listed(complete) || "different nodes"}`;
  return `The partition has healed, and ${progress}. Hinted handoff delivers missed writes; its count includes those of the background clients. If a hint is lost, read repair or anti-entropy copies the write.`;
}

async function read() {
  story.cart = await must("get", stage.nodes[0]);
}

function describeSiblings() {
  const { values } = story.cart;
  return values.length > 1
    ? `The writes were concurrent, so the read returned ${values.length} carts as siblings. The counters in the table can skip numbers, because nodes also count writes to other keys.`
    : `The read returned ${many(values.length, "cart")}, because it missed a write.`;
}

async function merge() {
  const { values, context } = story.cart;
  const items = new Set(values.flatMap((value) => value.split(", ")));
  await must("put", stage.nodes[0], { value: [...items].join(", "), context });
}

function describeMerge() {
  return `The shop wrote the merged cart with the vector clock from its read as the context, which replaced the ${many(story.cart.values.length, "sibling")} that it had read.`;
}

async function beginSignUp(state) {
  await resetCluster(state);
  const modes = state.load.why_no_consistent ? [false] : [true, false];
  const isTaken = async (name) => {
    for (const consistent of modes) {
      if ((await must("get", stage.nodes[0], { ...name, consistent })).values.length) return true;
    }
  };
  const name = { bucket: "users", key: "kim1" };
  // Both buckets are reset now, since a change would not cross the partition.
  if (modes[0]) story.consistentProperties = await resetBucket({ ...name, consistent: true });
  const properties = await resetBucket(name);
  for (let number = 2; await isTaken(name); number++) name.key = `kim${number}`;
  await split();
  await showKey(name, properties);
}

function describeName() {
  return `Carts can be merged, but a username must have one owner. During a new partition, Ann and Bob both want ${stage.key.key}.`;
}

/** Register the name for Ann (side 0) or Bob (side 1), if it does not exist yet. */
async function signUp(side, options) {
  const [person, node] = [PEOPLE[side], stage.sides[side][0]];
  const fields = { action: "put", node, value: person, if_absent: true, ...options };
  story.signUps[side] = { ...(await request({ ...stage.key, ...fields })), person, side };
  return story.signUps[side];
}

async function signUpBoth(options) {
  for (const side of [0, 1]) await signUp(side, options);
}

/** The outcome of a sign-up. `whyUnavailable(nodes)` says why a side has no quorum, if it has none. */
function outcome(signUp, whyUnavailable = () => "") {
  const { person, side, failed, condition_failed, is_unknown, message } = signUp;
  if (is_unknown) return `${person} does not know whether the sign-up took effect`;
  if (!failed) return `${person} got the name`;
  if (condition_failed) return `${person} learned that the name is taken`;
  const why = whyUnavailable(stage.sides[side]);
  return `${person}’s request failed${why ? `, because ${why}` : ` (${message})`}`;
}

const outcomes = (why) => story.signUps.map((one) => `${outcome(one, why)}.`).join(" ");

function describeSloppy() {
  return winners().length === 2
    ? "Two winners: with a sloppy condition, the name appeared to be free on both sides. That is available, but not consistent."
    : outcomes((side) => side.length < 2 && "one node is not a quorum, not even a sloppy one");
}

async function signUpConsistently({ load }) {
  if (load.why_no_consistent) throw new Error(load.why_no_consistent);
  await showKey({ ...stage.key, consistent: true }, story.consistentProperties);
  await signUpBoth();
}

function describeConsistent(state) {
  const primaries = primariesOf(state);
  const lacksMajority = (side) =>
    2 * primaries.filter((node) => side.includes(node)).length <= primaries.length;
  const results = outcomes((side) => lacksMajority(side) && "that side has no majority");
  return `A consistent bucket needs a majority of the key’s primaries. ${results} Use ‹ to compare the requests.`;
}

async function signUpAgain() {
  await verb("heal");
  return signUp(story.signUps.find(({ failed }) => failed)?.side ?? 1);
}

function describeOwner(state, retry) {
  const [owner, ...others] = valuesAt(state);
  const lesson = `${owner} is its only owner, at the cost of a failed request.`;
  return `The partition has healed, and ${outcome(retry)}. ${owner && !others.length ? lesson : ""}`;
}
