"""An object in HTTP: its header lines, and the answer with all siblings."""

from binascii import b2a_base64

from msgspec.structs import replace

from dynamo.core.bulk.bulk import (
    BYTES_MAX,
    SIBLING_MARK,
    BulkSibling,
    bulk_sibling_of,
    to_json,
    ttl_tag_of,
)
from dynamo.core.cluster.levels import TTL_TAG_LEVEL
from dynamo.core.datatypes.as_objects import render_value
from dynamo.core.objects.views import ObjectView
from dynamo.core.values import value_bytes
from dynamo.core.versioning.conditions import etag_of_dot
from dynamo.http.paths import PathNames
from dynamo.http.render import (
    http_date,
    index_header_lines,
    siblings_multipart,
    siblings_text,
    ttl_header_line,
    value_header_lines,
)
from dynamo.http.reply import JSON, PLAIN, VARY_SIBLINGS, HttpReply, explanation_line, text_reply

_INERT_TYPES = frozenset(
    {"text/plain", "application/json", "application/octet-stream", "application/pdf"}
)

HOW_TO_READ_SIBLINGS = explanation_line(
    "the key has concurrent values (siblings): to see them all, send Accept: multipart/mixed or"
    " Accept: application/json in a GET; to see one, add ?vtag=TAG"
)

_SANDBOX = "Content-Security-Policy: sandbox\r\n"
"""The header that sandboxes stored HTML in a browser.

That HTML is served from the same origin as the console, so its scripts could otherwise act as it.
"""


def with_datatype_rendered(view: ObjectView) -> ObjectView:
    """The view, with each counter, set or other data type rendered as a body and a content type."""
    content = view.content
    if content is None:
        return view
    values = [
        (dot, render_value(value, content) if value.datatype_state else value)
        for dot, value in view.values
    ]
    return replace(view, values=values)


def entries_of(view: ObjectView, level: int, *, as_json: bool = False) -> list[BulkSibling]:
    """The JSON form of a key's values, at the cluster's feature level."""
    entries = [bulk_sibling_of(value, view.now_ms, as_json=as_json) for _, value in view.values]
    mark = SIBLING_MARK if len(entries) > 1 else ""
    for entry in entries:
        if entry.ttl_s is not None and level >= TTL_TAG_LEVEL:
            entry.ttl_tag = ttl_tag_of(entry.ttl_s, view.context) + mark
    return entries


def siblings_reply(
    view: ObjectView, target: PathNames, form: str, boundary: str, level: int
) -> HttpReply:
    """The answer with all siblings.

    Args:
        view: an object with siblings.
        target: the names in the path.
        form: `text/plain` for their tags, `multipart/mixed` or `application/json` for the values.
        boundary: between the parts of `multipart/mixed`.
        level: the cluster's feature level.
    """
    current = view.as_resource_state()
    lines = version_header_lines(view, current.tag, current.modified_at_ms) + VARY_SIBLINGS
    if view.is_causal:
        lines += "X-Dynamo-Conflict-Policy: causal\r\n"
    if form == "text/plain":
        lines += HOW_TO_READ_SIBLINGS
        return HttpReply(300, PLAIN + lines, siblings_text(dot for dot, _ in view.values))
    if form == "application/json":
        if sum(value_bytes(value) for _, value in view.values) > BYTES_MAX:
            return text_reply(
                406,
                f"siblings exceed the limit of {BYTES_MAX} bytes for JSON responses;"
                " use Accept: multipart/mixed\n",
            )
        values = entries_of(view, level)
        return HttpReply(300, JSON + lines, to_json({"values": values, "context": view.context}))
    return HttpReply(
        300,
        f"Content-Type: multipart/mixed; boundary={boundary}\r\n{lines}",
        siblings_multipart(view.values, target, boundary, view.now_ms),
    )


def version_header_lines(view: ObjectView, tag: str, modified_at_ms: int) -> str:
    """The header lines that identify a version: context, ETag and time."""
    context = b2a_base64(view.context, newline=False).decode()
    date = http_date(modified_at_ms)
    return f'X-Riak-Vclock: {context}\r\nETag: "{tag}"\r\nLast-Modified: {date}\r\n'


def single_value_header_lines(view: ObjectView, target: PathNames) -> str:
    """All header lines of a single value."""
    dot, value = view.values[0]
    lines = value_header_lines(value, target) + version_header_lines(
        view, etag_of_dot(dot), value.modified_at_ms
    )
    if value.content_type not in _INERT_TYPES:
        lines += _SANDBOX
    if view.now_ms:
        lines += ttl_header_line(value.left_ms(view.now_ms))
    return lines + index_header_lines(value) if value.indexes else lines
