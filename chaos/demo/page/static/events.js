// What happened between two states: hints were handed off, or a node learned a change from a peer.

/** As long as the animation `travel` takes. Nothing is replayed after a longer gap. */
const SHOWN_MS = 2000;

let last = { state: null, atMs: -Infinity };
let events = [];
let count = 0;

/** `{ id, from, to, hints }` for each event of the last moments. Gossip has no `hints`. */
export function recentEvents(state) {
  const atMs = performance.now();
  const isRecent = (one) => atMs - one.atMs < SHOWN_MS;
  if (state !== last.state) {
    for (const [name, { report }] of Object.entries(state.nodes)) {
      const before = isRecent(last) && last.state.nodes[name]?.report;
      if (!report || !before) continue;
      for (const event of [...handoffs(name, before, report), ...rumours(name, before, report)]) {
        events.push({ ...event, id: count++, atMs });
      }
    }
    last = { state, atMs };
  }
  return (events = events.filter(isRecent));
}

/** A node drops a hint when its target has confirmed the write. */
function handoffs(from, before, now) {
  return Object.entries(before.hints)
    .map(([to, held]) => ({ from, to, hints: held - (now.hints[to] ?? 0) }))
    .filter(({ hints }) => hints > 0);
}

function rumours(to, before, now) {
  const known = new Set(before.gossip.changes.map((change) => change.id));
  const news = now.gossip.changes.filter((change) => !known.has(change.id));
  return [...new Set(news.map((change) => change.learned_from ?? to))].map((from) => ({
    from,
    to,
  }));
}
