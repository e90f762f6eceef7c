// A minimal virtual DOM. Views describe elements with `h`, and `patch` applies only the differences
// from the previous description, which preserves input, selection, focus and open elements. Strings
// become text nodes or attribute values, and are never parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";

const described = new WeakMap();

/**
 * Describe an element: `h("td.num", { colspan: 2 }, "text", [more])`. Properties are optional;
 * `key` identifies an element among its siblings, and defaults to the element's position.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const hasProps = children[0]?.constructor === Object && !children[0].tag;
  const { key, ...props } = hasProps ? children.shift() : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || null;
  return { tag, key, props, children };
}

/** Update the children of `parent` to match `children`. */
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
    // Moving the focused node would blur it, so move the other nodes around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** Flatten nested lists. Empty slots are counted, so a new child does not shift its siblings. */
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
    element.style.cssText = value ?? ""; // the CSP forbids the style attribute
  else if (name === "value") element.value = value ?? "";
  else if (value == null || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : value);
}

/** Schedule a redraw of the page. */
export const redraw = () => void dispatchEvent(new Event("redraw"));
