// Views describe elements with `h`, and `patch` changes in the page only what differs from the last
// description. So what the user typed, opened, selected or focused stays as it is. Texts become
// text nodes and attributes; nothing is ever parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";

const described = new WeakMap();

/**
 * Describe an element: `h("td.num", { colspan: 2 }, "text", [more])`. Properties are optional;
 * `key` identifies an element among its siblings, which otherwise its position does.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const hasProps = children[0]?.constructor === Object && !children[0].tag;
  const { key, ...props } = hasProps ? children.shift() : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || null;
  return { tag, key, props, children };
}

/** Make the children of `parent` what `children` describes. */
export function patch(parent, children) {
  const wanted = identified(children, "", new Map());
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const id = described.get(node)?.id;
    if (wanted.has(id)) kept.set(id, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [id, child] of wanted) {
    const node = kept.get(id) ?? create(child.tag, parent);
    update(node, child);
    described.set(node, { id, props: child.props });
    // To move a node would take the focus from it, so the others move around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** Flatten nested lists. Gaps count, so a child that appears does not displace its siblings. */
function identified(children, path, into) {
  children.forEach((child, position) => {
    if (Array.isArray(child)) return identified(child, `${path}${position}.`, into);
    if (child == null || child === false || child === "") return;
    const id = `${path}${child.key ?? position}:${child.tag}`;
    into.set(into.has(id) ? `${id}:${position}` : id, child);
  });
  return into;
}

function create(tag, parent) {
  if (!tag) return document.createTextNode("");
  return document.createElementNS(tag === "svg" ? SVG : parent.namespaceURI, tag);
}

function update(node, child) {
  if (!child.tag) {
    if (node.data !== String(child)) node.data = child;
    return;
  }
  const before = described.get(node)?.props ?? {};
  for (const name of Object.keys({ ...before, ...child.props })) {
    if (child.props[name] !== before[name]) assign(node, name, child.props[name]);
  }
  patch(node, child.children);
}

function assign(element, name, value) {
  if (name.startsWith("on")) element[name] = value;
  else if (name === "style")
    element.style.cssText = value ?? ""; // the policy forbids the attribute
  else if (name === "value") element.value = value ?? "";
  else if (value == null || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : value);
}

/** Ask for the page to be described and patched again. */
export const redraw = () => void dispatchEvent(new Event("redraw"));
