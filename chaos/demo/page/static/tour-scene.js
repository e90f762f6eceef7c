// Sets up the cluster for the tour, and finds the ways in which it differs from what a step expects.

import { copiesOf } from "./clocks.js";
import { kept, observe, pathOf, resetBucket, setLoad, verb, watch } from "./demo.js";
import { twoSides } from "./parts.js";

/** What the tour has set up. `key` is the watched key, and `properties` are those of its bucket. */
export const stage = kept("stage", { nodes: [], sides: [], quorums: "", key: null, properties: {} });

const quorumsOf = ({ load }) => `N=${load.n}, R=${load.r}, W=${load.w}`;

/** End all faults, and select the tour's repairs and quorums. */
export async function resetCluster(state) {
  const names = Object.keys(state.nodes);
  if (Object.values(state.switches).includes(false)) await verb("enable");
  if (names.some((name) => state.nodes[name].state !== "serving")) await verb("start");
  if ([state.cuts, state.delays, state.other_faults].flat().length) await verb("heal");
  const n = Math.min(names.length, 3);
  await setLoad({ n, r: 2, w: 2 }).catch((error) => {
    // The configured quorums may require the current, higher N.
    if (state.load.n <= n) throw error;
    return setLoad({ r: 2, w: 2 });
  });
  const sides = twoSides(state, Math.min(names.length - 1, 2));
  Object.assign(stage, { nodes: names, sides, quorums: quorumsOf(await observe()) });
}

/** Watch a key. Its bucket is reset, unless `properties` is the result of an earlier reset. */
export async function showKey(key, properties) {
  Object.assign(stage, { key, properties: properties ?? (await resetBucket(key)) });
  await watch(key);
}

/** The values that the table shows for these nodes, in replicas or in hints. */
export function valuesAt({ nodes }, names = Object.keys(nodes)) {
  const siblings = names.flatMap((name) => copiesOf(nodes[name])).flatMap(({ values }) => values);
  return [...new Set(siblings.map(({ text }) => text))].filter((text) => text !== null).sort();
}

/**
 * A clause for each way in which the state differs from a scene. A scene says whether the network
 * `isSplit`, which values the table `shows`, which others it `mayShow`, and which are `shared` by
 * both sides. If the result is empty, every node has a report.
 */
export function deviations(state, scene) {
  const ofCluster = clusterDeviations(state, scene).filter(Boolean);
  return ofCluster.length ? ofCluster : keyDeviations(state, scene).filter(Boolean);
}

function clusterDeviations(state, { isSplit }) {
  const { nodes, groups, cuts } = state;
  const names = Object.keys(nodes);
  const [left, right] = stage.sides;
  const isTourSplit =
    groups.join("|") === stage.sides.join("|") && cuts.length === 2 * left.length * right.length;
  const sides = stage.sides.map((side) => side.join(" ")).join(" | ");
  return [
    names.join() !== stage.nodes.join() && "the cluster’s members have changed",
    ...names.map((name) => nodes[name].absence && `${name} is ${nodes[name].absence}`),
    !isSplit && cuts.length > 0 && "some links are cut",
    isSplit && !cuts.length && "the partition has healed",
    isSplit && cuts.length > 0 && !isTourSplit && `the cuts differ from its partition, ${sides}`,
    state.delays.length > 0 && "some links are slow",
    ...state.other_faults,
    state.outages.length > 0 && "some nodes cannot reach their peers",
    Object.values(state.switches).includes(false) && "a repair mechanism is disabled",
    quorumsOf(state) !== stage.quorums && `it needs ${stage.quorums}`,
    pathOf(state.key) !== pathOf(stage.key) && "the table shows another key",
  ];
}

function keyDeviations(state, { isSplit, shows = () => [], mayShow = [], shared = [] }) {
  const { bucket, key } = stage.key;
  const reported = Object.values(state.nodes).map(({ report }) => report.properties);
  const changed = reported.flatMap((own) =>
    Object.keys({ ...own, ...stage.properties }).filter(
      (name) => JSON.stringify(own[name]) !== JSON.stringify(stage.properties[name]),
    ),
  );
  const [values, expected] = [valuesAt(state), shows()];
  const missing = expected.find((value) => !values.includes(value));
  const foreign = values.find((value) => ![...expected, ...mayShow].includes(value));
  const [left, right] = stage.sides.map((side) => valuesAt(state, side));
  const crossed = left.find((value) => right.includes(value) && !shared.includes(value));
  return [
    changed.length > 0 && `the properties of ${bucket} have changed (${[...new Set(changed)]})`,
    missing !== undefined && `no node holds “${missing}”`,
    foreign !== undefined && `${bucket}/${key} holds “${foreign}”`,
    isSplit && crossed !== undefined && `“${crossed}” is on both sides of the partition`,
  ];
}
