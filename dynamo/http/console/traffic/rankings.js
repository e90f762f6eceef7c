// The ten-minute rankings of the Traffic view, which `dynamo top` also shows.

import { h } from "../lib/dom.js";
import { clock, duration, latency, listed, number, rate, size } from "../lib/format.js";
import { card, columns, heading, keyLink, sign, without } from "../lib/widgets.js";

const PROXY_NOTE =
  "An address may be a proxy that serves many clients. To tell them apart, give each " +
  "application its own user, or check the proxy's log.";

const clientName = (client) => (client ? [`${client.kind} `, h("bdi", client.name)] : "–");

const bucketName = ({ bucket_type, bucket }) =>
  h("bdi", bucket_type === "default" ? bucket : `${bucket_type}/${bucket}`);

const workloadName = (row) => [
  row.bucket ? bucketName(row) : "other requests",
  ` (${row.kind}`,
  row.user && [", user ", h("bdi", row.user)],
  ")",
];

const busiest = (field, subject, nameOf) => ({
  field,
  title: `Busiest ${field}`,
  isEstimate: true,
  headers: [subject, "Now", "Peak", "Total"],
  cells: ({ estimate, ...name }) => [
    [nameOf(name), " ", estimate.stands_out && sign("warn", "stands out")],
    `~${rate(estimate.requests_s)}`,
    `~${rate(estimate.peak_s)}`,
    `~${number(estimate.requests)}`,
  ],
  ifEmpty: "None has enough requests for an estimate",
});

const RANKINGS = [
  busiest("clients", "Client", clientName),
  busiest("buckets", "Bucket", bucketName),
  busiest("keys", "Key", keyLink),
  {
    field: "listings",
    title: "Listings and queries",
    headers: ["Bucket", "At least", "Client"],
    cells: (row) => [
      row.bucket ? bucketName(row) : ["buckets of type ", h("bdi", row.bucket_type)],
      number(row.count),
      clientName(row.client),
    ],
    ifEmpty: "No listings or queries were counted",
  },
  {
    field: "failures",
    title: "Failures",
    headers: ["Error code", "Count", "Latest", "Latest client"],
    cells: (row) => [
      `${row.protocol} ${row.code}`,
      number(row.count),
      clock(row.at_ms),
      clientName(row.client),
    ],
    ifEmpty: "No request failed",
  },
  {
    field: "workloads",
    title: "Throttled workloads",
    headers: ["Workload", "Waiting", "Delayed", "Mean delay", "Rejected"],
    cells: (row) => [
      workloadName(row),
      number(row.waiting),
      number(row.delayed),
      row.delayed ? latency((1000 * row.waited_s) / row.delayed) : "–",
      number(row.rejected),
    ],
    ifEmpty: "No workload was delayed or rejected",
  },
  {
    field: "large_values",
    title: "Largest values",
    headers: ["Key", "Size", "Seen", "Written by"],
    cells: (row) => [keyLink(row), size(row.size_bytes), clock(row.at_ms), clientName(row.client)],
    ifEmpty: "No value of 16 KiB or more was read or written",
  },
  {
    field: "siblings",
    title: "Most siblings",
    headers: ["Key", "Siblings", "Seen"],
    cells: (row) => [keyLink(row), number(row.siblings), clock(row.at_ms)],
    ifEmpty: "No requested key had 5 or more siblings",
  },
];

/** Limit a statement that nothing was found to the nodes that reported. */
export const amongReporting = (none, silent) =>
  silent.length ? `${none} on the nodes that responded; unknown for ${listed(silent)}` : none;

export function rankingCards(entry) {
  if (!entry.data) return [];
  return RANKINGS.map((ranking) => card(ranking.title, entry, (data) => table(ranking, data)));
}

function table({ field, title, isEstimate, headers, cells, ifEmpty }, traffic) {
  const rows = traffic[field];
  const period = duration(1000 * traffic.period_s);
  const line = ([name, ...values]) =>
    h(
      "tr",
      h("th", { scope: "row" }, name),
      values.map((value) => h("td.num", value)),
    );
  return [
    heading(title, isEstimate ? `Last ${period}, estimated from a sample` : `Last ${period}`),
    rows.length
      ? h(
          "table.ranking",
          columns(headers.slice(0, 1), headers.slice(1)),
          h("tbody", rows.map(cells).map(line)),
        )
      : h("p.note", amongReporting(ifEmpty, traffic.silent), "."),
    rows.length > 0 && without(traffic.silent),
    rows.some((row) => row.kind === "address") && h("p.note", PROXY_NOTE),
  ];
}
