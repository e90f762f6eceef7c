// Shares the connections of a browser among the watches of all its tabs.

import { randomHex } from "./bytes.js";

/**
 * Calls `giveWay` once `count` other connections to the host, in any tab, rank before this one.
 *
 * All tabs share six connections per host. So only the first few watches keep their stream, and the
 * others take turns: they connect, read the current states, and close. Visible tabs rank first,
 * and then older connections. Tabs exchange only their ranks, and never any data.
 */
export function joinQueue(url, count, signal, giveWay) {
  const channel = new BroadcastChannel(`dynamo watches of ${new URL(url).host}`);
  const rank = `${globalThis.document?.hidden ? "hidden" : "active"} ${Date.now()} ${randomHex(8)}`;
  const ahead = new Set();
  channel.onmessage = ({ data }) => {
    if (data.rank < rank) ahead.add(data.rank);
    else if (data.isNew) channel.postMessage({ rank });
    if (ahead.size >= count) giveWay();
  };
  channel.postMessage({ rank, isNew: true });
  signal.addEventListener("abort", () => channel.close());
  for (const event of ["visibilitychange", "freeze"]) {
    globalThis.document?.addEventListener(event, giveWay, { signal });
  }
}
