"""The events of a watch as JSON. Pure, apart from looking up names and properties."""

from collections.abc import Sequence

from msgspec import Raw

from dynamo.api.api import Api
from dynamo.core.bulk.bulk import encode_text_or_binary, to_json
from dynamo.core.datatypes.as_objects import as_json_value
from dynamo.core.datatypes.as_objects import to_json as datatype_to_json
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.ids import Key, NodeId
from dynamo.core.objects.views import ObjectView
from dynamo.core.support.lines import escape_line_breaks
from dynamo.core.values import value_bytes
from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.errors import DynamoError
from dynamo.http.failures import reply_for_error
from dynamo.http.resources.object_view import entries_of, with_datatype_rendered

_Document = dict[str, object]


class JsonEventRenderer:
    """Renders each event as one JSON object without a line break."""

    def __init__(self, api: Api) -> None:
        self._api = api

    def state(self, key: Key, view: ObjectView, *, as_json: bool) -> bytes:
        """What a read of `/versions` or `/datatypes` returns, plus the key."""
        name = _name_of(key)
        rest: _Document = {"clock": self._api.admin.named_clock(view)}
        if view.is_from_stand_ins:
            rest["primaries"] = 0
        if not view.exists:
            context = {"context": view.context}
            expired = {"expired": True} if view.expired else {}
            return _encode(name | {"values": []} | expired | context | rest)
        if not _is_large(view):
            event = _encode(name | self._content_of(key, view, as_json) | rest)
            if len(event) <= EVENT_BYTES_MAX:
                return event
        # No context, since a write with it would replace values that the client has not seen.
        return _encode(name | {"too_large": True} | rest)

    def _content_of(self, key: Key, view: ObjectView, as_json: bool) -> _Document:
        properties = self._api.buckets.properties(key.bucket_type, key.bucket)
        content = view.content
        if content is None or content.kind != properties.everything.get("datatype"):
            values = entries_of(with_datatype_rendered(view), self._api.level, as_json=as_json)
            policy = {"conflict_policy": "causal"} if len(values) > 1 and view.is_causal else {}
            return {"values": values, "context": view.context, **policy}
        value = datatype_to_json(as_json_value(content.root.visible_value(content.kind)))
        document: _Document = {"type": content.kind, "value": Raw(value), "context": view.context}
        for _, stored in view.values:
            if stored.datatype_state:
                document["modified_at_ms"] = stored.modified_at_ms
                if (left_ms := stored.left_ms(view.now_ms)) is not None:
                    document["ttl_s"] = left_ms / 1000
        return document

    def key_error(self, key: Key, error: DynamoError) -> bytes:
        """Why a key cannot be read."""
        return _encode(_name_of(key) | _error_fields(error))

    def listing_error(self, error: DynamoError) -> bytes:
        """Why the keys of a prefix cannot be listed."""
        return _encode(_error_fields(error))

    def synced(self, *, is_partial: bool, is_from_stand_ins: bool) -> bytes:
        """The end of the initial states."""
        if is_from_stand_ins:
            return b'{"synced":true,"partial":true,"primaries":0}'
        return b'{"synced":true,"partial":true}' if is_partial else b'{"synced":true}'

    def status(self, unreachable: Sequence[NodeId]) -> bytes:
        """The nodes that cannot be reached."""
        return _encode({"unreachable": unreachable})

    def ended(self, error: DynamoError) -> bytes:
        """Why the watch ends."""
        return _encode({"ended": True} | _error_fields(error))


def _encode(document: object) -> bytes:
    # An embedded JSON value may have line breaks, but only between its tokens.
    return escape_line_breaks(to_json(document).replace(b"\n", b"").replace(b"\r", b""))


def _name_of(key: Key) -> _Document:
    text, binary = encode_text_or_binary(key.key)
    return {"key_base64": binary} if text is None else {"key": text}


def _error_fields(error: DynamoError) -> _Document:
    code = reply_for_error(error, "GET").error_code
    return {"code": str(code), "error": str(error).encode(errors="replace").decode()}


def _is_large(view: ObjectView) -> bool:
    if view.content is not None and is_chunked(view.content.root):
        return True
    return sum(value_bytes(value) for _, value in view.values) > EVENT_BYTES_MAX
