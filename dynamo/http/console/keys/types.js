// The bucket types, and the form that creates and activates one.

import { answer, askAgain } from "../lib/answers.js";
import { confirmChange } from "../lib/confirm.js";
import { h } from "../lib/dom.js";
import { many } from "../lib/format.js";
import { readJson } from "../lib/http.js";
import { encode } from "../lib/names.js";
import { card, heading, sign } from "../lib/widgets.js";

const PATH = "/admin/bucket-types";

const CONFLICTS = {
  "Keep all as siblings": { allow_mult: true },
  "Return the newest": { allow_mult: false },
  "Last write wins": { allow_mult: false, last_write_wins: true, dvv_enabled: false },
};

const DATATYPES = {
  "": "Plain objects",
  counter: "Counters",
  set: "Sets",
  gset: "Grow-only sets",
  map: "Maps",
  hll: "HyperLogLogs",
};

export function bucketTypes(current, mayWrite, choose) {
  const item = ({ name, active }) =>
    h(
      "li",
      { key: name },
      active
        ? h(
            "button.link",
            { "aria-pressed": String(name === current), onclick: () => choose(name) },
            h("bdi", name),
          )
        : [
            h("bdi", name),
            h("span.muted", " is not active. "),
            h(
              "button.link",
              { disabled: !mayWrite, onclick: () => activate(name, "Activate", []) },
              "Activate…",
            ),
          ],
    );
  const entry = answer(PATH, { everyS: 10 });
  if (entry.error?.status === 403) return null;
  return card("Bucket types", entry, ({ types }) => [
    heading(many(types.length, "bucket type")),
    h("ul.picks", types.map(item)),
    h("details.change", h("summary", "Create a bucket type"), form(mayWrite)),
  ]);
}

function form(mayWrite) {
  return h(
    "form.editor",
    { onsubmit: create },
    h(
      "fieldset.fields",
      { disabled: !mayWrite },
      h("label", "Name", h("input", { name: "type", required: true, autocomplete: "off" })),
      h(
        "label",
        "Replicas (n_val)",
        h("input", { name: "n_val", type: "number", min: 1, placeholder: "default" }),
      ),
      h(
        "label",
        "Contents (datatype)",
        h(
          "select",
          { name: "datatype", onchange: onDatatype },
          Object.entries(DATATYPES).map(([value, text]) => h("option", { value }, text)),
        ),
      ),
      h(
        "label",
        "Concurrent writes",
        h(
          "select",
          { name: "conflicts" },
          Object.keys(CONFLICTS).map((text) => h("option", text)),
        ),
      ),
      h("button.primary", "Create…"),
    ),
    !mayWrite && h("p.note", "You have read-only access."),
  );
}

/** A data type merges its siblings, so it has to keep them. */
function onDatatype({ target }) {
  const { conflicts } = target.form.elements;
  conflicts.disabled = target.value !== "";
  if (conflicts.disabled) conflicts.selectedIndex = 0;
}

function create(event) {
  event.preventDefault();
  const { type, n_val, datatype, conflicts } = Object.fromEntries(new FormData(event.target));
  const body = JSON.stringify({
    props: {
      ...(datatype ? { datatype } : CONFLICTS[conflicts]),
      n_val: Number(n_val) || undefined,
    },
  });
  activate(type, "Create", [
    {
      method: "PUT",
      path: `${PATH}/${encode(type)}`,
      headers: [["Content-Type", "application/json"]],
      body,
    },
  ]);
}

function activate(name, action, before) {
  confirmChange(`${action} bucket type ${name}?`, async () => {
    const { types } = await readJson(PATH);
    const existing = before.length > 0 && types.find((type) => type.name === name);
    if (existing?.active) return { refusal: "An active bucket type already has this name." };
    return {
      basis: existing,
      explanation: [
        existing && h("p", sign("warn", "This replaces the inactive type and all its properties.")),
        h("p", "Activation requires all nodes to be reachable."),
      ],
      requests: [...before, { method: "POST", path: `${PATH}/${encode(name)}/activate` }],
      action,
      onDone() {
        askAgain(PATH);
        return `Activated bucket type ${name}.`;
      },
    };
  });
}
