// The buckets with `allow_mult=false` that have hidden concurrent writes.

import { answer } from "../lib/answers.js";
import { h } from "../lib/dom.js";
import { moment, number } from "../lib/format.js";
import { card, columns, heading, keyLink, prose, without } from "../lib/widgets.js";

const TITLE = "Hidden writes";

export function hiddenWritesCard(health) {
  if (!health.nodes.some((one) => one.vitals?.hidden_writes)) return null;
  return card(TITLE, answer("/admin/hidden-writes", { everyS: 5 }), (report) => [
    heading(TITLE, "These writes were stored, but are hidden by concurrent writes."),
    h(
      "table",
      columns(["Bucket", "Example key", "Most recent (UTC)"], ["Writes"]),
      h("tbody", report.buckets.map(row)),
    ),
    report.withheld_writes > 0 &&
      h("p", `${number(report.withheld_writes)} in buckets that you are not permitted to list.`),
    h("p.note", prose(report.to_do)),
    without(report.silent),
  ]);
}

function row(one) {
  const bucket = one.bucket_type === "default" ? one.bucket : `${one.bucket_type}/${one.bucket}`;
  return h(
    "tr",
    h("th", { scope: "row" }, h("bdi", bucket)),
    h(
      "td",
      one.key == null ? h("span.muted", "requires riak_kv.list_keys") : keyLink(one, one.key),
    ),
    h("td", moment(one.last_at_ms)),
    h("td.num", number(one.writes)),
  );
}
