"""Decodes the JSON lines of a watch, from chunks of any size. Pure."""

from typing import Final

from msgspec import DecodeError, Raw, Struct
from msgspec.json import Decoder

from dynamo.client.bulk.reads import value_of_sibling
from dynamo.client.errors import BadAnswer, Denied, Refused, Unavailable
from dynamo.client.values import Context, Found
from dynamo.core.bulk.bulk import BulkSibling
from dynamo.core.support.error_codes import ErrorCode
from dynamo.core.values import Value
from dynamo.errors import BadRequest, DynamoError

LINE_BYTES_MAX: Final = 2**20
"""A node sends at most 64 KiB in one event, apart from the key's name."""

_STATUS_BY_CODE: Final = {code.value: code.status for code in ErrorCode}


class WatchEvent(Struct, gc=False):
    """One event. `docs/http/watches.md` describes the fields."""

    key: str | None = None
    key_base64: bytes | None = None
    values: list[BulkSibling] | None = None
    context: bytes | None = None
    conflict_policy: str | None = None
    primaries: int | None = None
    type: str | None = None
    value: Raw = Raw()
    ttl_s: float | None = None
    modified_at_ms: int = 0
    too_large: bool = False
    synced: bool = False
    partial: bool = False
    unreachable: tuple[str, ...] | None = None
    ended: bool = False
    code: str | None = None
    error: str | None = None

    @property
    def key_bytes(self) -> bytes | None:
        """The key that the event is about, if any."""
        return self.key_base64 if self.key is None else self.key.encode()

    def as_found(self) -> Found[Value]:
        """The state in this event, like the result of a read without a codec.

        Raises:
            BadAnswer: a value is malformed.
        """
        reached_primary = self.primaries != 0
        context = None if self.context is None else Context(self.context)
        if self.type is not None:
            rendered = Value(
                body=bytes(self.value),
                content_type=f"application/riak_{self.type}",
                modified_at_ms=self.modified_at_ms,
            )
            return Found(
                siblings=(rendered,),
                ttls_s=(self.ttl_s,),
                context=context,
                reached_primary=reached_primary,
            )
        siblings = self.values or ()
        try:
            values = tuple(map(value_of_sibling, siblings))
        except BadRequest as error:
            raise BadAnswer(f"invalid value in a watch: {error}", definite=True) from error
        return Found(
            siblings=values,
            ttls_s=tuple(sibling.ttl_s or None for sibling in siblings),
            context=context,
            accepts_equal_siblings=self.conflict_policy is None,
            reached_primary=reached_primary,
        )

    def as_error(self) -> DynamoError:
        """The exception for the error in this event."""
        status = _STATUS_BY_CODE.get(self.code or "", 503)
        text = self.error or "the node has ended the watch"
        if status >= 500:
            return Unavailable(status, text, acks=None, definite=True)
        return Denied(status, text) if status in (401, 403) else Refused(status, text)


_DECODER: Final = Decoder(WatchEvent)


class WatchEventParser:
    """Parses the response of one connection."""

    def __init__(self) -> None:
        self._unfinished = bytearray()

    def feed(self, chunk: bytes) -> list[tuple[WatchEvent, int]]:
        """Add a chunk, and return the events that are now complete, each with its size.

        Raises:
            BadAnswer: a line is malformed or too long.
        """
        *lines, rest = chunk.split(b"\n")
        if lines:
            lines[0] = bytes(self._unfinished) + lines[0]
            self._unfinished.clear()
        self._unfinished += rest
        if len(self._unfinished) > LINE_BYTES_MAX:
            raise BadAnswer("a watch contains a line that is too long", definite=True)
        try:
            return [(_DECODER.decode(line), len(line)) for line in lines if line]
        except (DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BadAnswer(f"invalid event in a watch: {error}", definite=True) from error
