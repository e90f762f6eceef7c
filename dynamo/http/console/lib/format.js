// Formatting of numbers, units, times and lists of nodes.

const NAMED_MAX = 4;
const grouped = new Intl.NumberFormat("en");

export const byName = new Intl.Collator("en", { numeric: true }).compare;
export const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);
export const number = (value, digits = 0) => grouped.format(Number(value.toFixed(digits)));
export const rate = (perS) => `${number(perS, perS < 10 ? 1 : 0)}/s`;
export const percent = (share) => `${(100 * share).toFixed(2)}%`;

export const many = (count, one, more = `${one}s`) =>
  `${number(count)} ${count === 1 ? one : more}`;

export function latency(ms) {
  return ms >= 1000 ? `${(ms / 1000).toFixed(1)} s` : `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;
}

export function size(bytes) {
  const power = Math.min(Math.floor(Math.log10(bytes || 1) / 3), 5);
  const value = bytes / 1000 ** power;
  return `${number(value, value < 10 ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB", "PB"][power]}`;
}

export function duration(ms) {
  const seconds = Math.max(Math.floor(ms / 1000), 0);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${number(seconds / 3600, 1)} h` : many(seconds / 86400, "day");
}

/** Date and time in UTC. Returns "?" for a timestamp outside the range of `Date`. */
export const moment = (atMs) => new Date(atMs).toJSON()?.slice(0, -5).replace("T", " ") ?? "?";
export const clock = (atMs) => moment(atMs).slice(-8);

export function listed(nodes) {
  const names = [...new Set(nodes)].sort(byName);
  if (names.length > NAMED_MAX) return `${names.length} nodes`;
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}
