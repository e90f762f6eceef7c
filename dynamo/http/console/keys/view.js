// The keys view: each node's replica of a key, or the bucket list if no key is selected.

import { h } from "../lib/dom.js";
import { draftList, draftOf } from "../lib/drafts.js";
import { clock, duration, listed, many } from "../lib/format.js";
import { label, shortPath } from "../lib/names.js";
import { caveat, columns, heading, isolated, keyField, sign } from "../lib/widgets.js";
import { bucketLists, chosenBucket, searchByPrefix, waysBack } from "./buckets.js";
import { keepConflictSearch } from "./conflicts.js";
import { datatypeOf, datatypeView, takesOperations } from "./datatype.js";
import { editor, siblingCard } from "./editor.js";
import { rightsTo } from "./grants.js";
import { followedKey } from "./live.js";
import { hasExpired, isAlive, unexpired } from "./values.js";

const living = (report) => report.siblings.filter(isAlive).length;

export function keysView(page) {
  const { name } = page;
  const followed = name && followedKey(name);
  const field = keyField("keys", name, "Look up", followed?.refresh, {
    within: name ?? chosenBucket(),
    onPrefix: searchByPrefix,
  });
  if (!name) return [field, h("h1.unseen", "Keys"), bucketLists(page), draftList()];
  keepConflictSearch(name);
  const entry = followed.entry();
  const key = entry.data;
  const edited = key && followed.reportToEdit(key);
  const isEarlier =
    key && key !== edited && (key.context !== edited.context || living(key) !== living(edited));
  const values = () => {
    const target = { name, key: edited, isEarlier, onChanged: followed.finishEditing };
    return (takesOperations(name, edited) ? datatypeView : editor)({
      ...target,
      hasEdited: followed.hasEdited,
      ...rightsTo(page),
    });
  };
  return [
    field,
    isolated("Key", () => summary(entry, page, followed)),
    isEarlier && isolated("Changes", () => newerValues(key, edited, name)),
    key && isolated("Values", values),
    draftList(),
    key && isolated("Replicas", () => replicas(key, page)),
  ];
}

function summary(entry, { name, health }, followed) {
  const key = entry.data;
  return h(
    "section",
    waysBack(name),
    h("h1", { "aria-live": "polite" }, h("bdi", label(name)), key && ` ${headline(key)}`),
    key && h("p.lead", remarks(key, health)),
    followed.hasFoundOwnWrite &&
      h(
        "p.note",
        { role: "status" },
        sign("ok", "Your write took effect, although it was not confirmed."),
      ),
    caveat(entry),
    (key || entry.error) &&
      h(
        "p.note",
        !entry.error && liveness(followed),
        key && `Loaded ${duration(performance.now() - entry.receivedMs)} ago. `,
        h("button.link", { onclick: followed.refresh }, "Refresh"),
      ),
  );
}

function liveness({ isLive, failure, unreachable }) {
  if (!isLive) return failure && `Changes are not shown live (${failure.replace(/\.$/, "")}). `;
  return `Following changes live${unreachable.length ? `, except on ${listed(unreachable)}` : ""}. `;
}

const isExpired = ({ siblings }) => siblings.some(hasExpired) && !siblings[0].deleted;

/** Whether expiry explains how `key` differs from the earlier report `edited`. */
function hasOnlyExpired(key, edited) {
  if (key.context === edited.context) return true;
  const hasRunOut = ({ expiresAtMs }) => expiresAtMs && expiresAtMs <= Date.now();
  const values = edited.siblings.filter(isAlive);
  // An expired value is eventually collected.
  return !living(key) && (isExpired(key) || (values.length > 0 && values.every(hasRunOut)));
}

/** What has happened to the key since the user began to edit. */
function newerValues(key, edited, name) {
  if (hasOnlyExpired(key, edited))
    return h(
      "section.newer.state.warn",
      heading("Expired while you were editing"),
      h("p", { role: "status" }, "Your draft below is based on a value whose TTL has run out."),
    );
  const siblings = unexpired(key);
  const card = (sibling, at) => siblingCard(sibling, siblings.length > 1 && at + 1);
  return h(
    "section.newer.state.warn",
    heading("Changed while you were editing"),
    h(
      "p",
      { role: "status" },
      draftOf(name).isUnconfirmed && "This may be your own write, which was not confirmed. ",
      "Your draft below is based on the earlier version. Click Refresh to base it on this one.",
    ),
    h("div.values", siblings.map(card)),
  );
}

function replicas({ partition, group, copies }, { name, health }) {
  const link = h("a", { href: `#ring/${shortPath(name)}` }, `Ring partition ${partition}`);
  return h(
    "section",
    heading("Replicas", link),
    typeof group === "string" &&
      h("p.note", "All keys in group ", h("bdi", JSON.stringify(group)), " have these replicas."),
    h(
      "table.stacking",
      columns(["Node", "Role", "Contents", "Version", "Newest write"]),
      h(
        "tbody",
        copies.map((copy) => row(copy, health.at_ms)),
      ),
    ),
  );
}

function headline({ siblings, copies, clock, allow_mult }) {
  const values = siblings.filter(isAlive).length;
  const isKnown = copies.some(({ role, standing }) => role === "primary" && standing !== "unknown");
  if (!clock.length && !isKnown) return "could not be read: none of its primaries responded";
  // Absence is never certain: `copies` omits unresponsive nodes that may hold an earlier hint.
  if (!clock.length) return "was not found on any node that responded";
  const datatype = datatypeOf({ siblings });
  if (datatype) return `is a ${datatype}`;
  if (!values || (!allow_mult && !isAlive(siblings[0])))
    return isExpired({ siblings }) ? "has expired" : "was deleted";
  const isDeleted = siblings.some((sibling) => sibling.deleted);
  return `has ${values === 1 ? "one value" : `${values} values`}${isDeleted ? " and a tombstone" : ""}`;
}

function remarks({ siblings, copies, clock, allow_mult }, health) {
  const isFound = clock.length > 0;
  // A node has two copies if it is a primary and also stands in for another one.
  const nodes = (holds) => [...new Set(copies.filter(holds).map((copy) => copy.node))];
  const silent = nodes((copy) => copy.standing === "unknown");
  const silentOthers = health.nodes
    .filter(({ node, vitals }) => !vitals && !copies.some((copy) => copy.node === node))
    .map(({ node }) => node);
  const newest = nodes((copy) => copy.standing === "newest");
  // A stand-in has only what was written while it stood in.
  const behind = nodes(
    (copy) =>
      copy.standing === "behind" ||
      (isFound && copy.standing === "missing" && copy.role === "primary"),
  ).filter((node) => !newest.includes(node));
  return [
    !isFound && "The nodes below are responsible for this key. ",
    siblings.filter((sibling) => !hasExpired(sibling)).length > 1 && [
      "Clients wrote this key concurrently; ",
      datatypeOf({ siblings })
        ? "reads merge the versions. "
        : allow_mult
          ? "all versions are kept until a client resolves the conflict. "
          : "in this bucket, reads return only the newest version. ",
    ],
    behind.length > 0 &&
      `${listed(behind)} ${behind.length > 1 ? "are" : "is"} out of date and will be repaired automatically. `,
    !behind.length && newest.length === 1 && `Only ${newest[0]} is known to have it. `,
    !behind.length && newest.length > 1 && `The ${newest.length} replicas found are in sync. `,
    silent.length > 0 && `The contents of ${listed(silent)} are unknown. `,
    silentOthers.length > 0 &&
      `${listed(silentOthers)} did not respond recently, and may hold a write that is not shown. `,
  ];
}

function row(
  { node, role, stands_in_for, standing, version, values, modified_at_ms: atMs },
  nowMs,
) {
  const roles = {
    "stand-in": `stand-in for ${stands_in_for}`,
    newcomer: "new replica",
    former: "former replica",
  };
  const absent = { unknown: sign("warn", "no response"), missing: "not found" };
  return h(
    "tr",
    h("th", { scope: "row" }, node),
    h("td.muted", roles[role] ?? role),
    h("td", absent[standing] ?? (values ? many(values, "value") : "a tombstone")),
    h(
      "td",
      version && [
        h("code", version.slice(0, 8)),
        " ",
        standing === "behind" ? sign("warn", "stale") : h("span.muted", "newest"),
      ],
    ),
    h("td.muted.whole", atMs != null && `${clock(atMs)} UTC, ${duration(nowMs - atMs)} ago`),
  );
}
