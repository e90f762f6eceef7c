"""Decodes a streamed listing: JSON objects one after the other, in chunks of any size."""

import codecs
import json
from collections.abc import Iterator

from dynamo.client.errors import BadAnswer, Unavailable

_OBJECT_CHARACTERS_MAX = 64 * 1024 * 1024
"""The longest object accepted; servers send about 100 keys in one."""


class ListingParser:
    """Parses a listing chunk by chunk, and yields each key or bucket name once it is complete.

    Attributes:
        finished: the listing's last object, which has an empty list of names, has arrived.
        is_partial: the server has marked the listing as partial.
    """

    def __init__(self, field: str) -> None:
        self.finished = False
        self.is_partial = False
        self._field = field
        self._text = ""
        self._decode = codecs.getincrementaldecoder("utf-8")().decode
        self._parse = json.JSONDecoder().raw_decode

    def feed(self, chunk: bytes) -> Iterator[str]:
        """Add a chunk and return the names that are now complete.

        Raises:
            Unavailable: the server reported an error within the listing.
            BadAnswer: malformed.
        """
        try:
            self._text += self._decode(chunk)
        except UnicodeDecodeError as error:
            raise BadAnswer("listing is not valid UTF-8", definite=True) from error
        if len(self._text) > _OBJECT_CHARACTERS_MAX:
            raise BadAnswer("listing contains an object that is too long", definite=True)
        # Without a brace in the chunk, no object can be complete. Parsing anyway would take
        # quadratic time for a long object.
        while b"}" in chunk and (text := self._text.lstrip()):
            try:
                parsed, end = self._parse(text)
            except RecursionError as error:
                raise BadAnswer("listing is nested too deeply", definite=True) from error
            except ValueError as error:
                if text[0] != "{":
                    raise BadAnswer(f"invalid listing: {text[:80]!r}", definite=True) from error
                return
            self._text = text[end:]
            yield from self._names(parsed)

    def _names(self, parsed: object) -> list[str]:
        if isinstance(parsed, dict) and "error" in parsed:
            cause = ": ".join(str(parsed[name]) for name in ("error", "reason") if name in parsed)
            raise Unavailable(200, f"listing aborted: {cause}", acks=None, definite=True)
        if isinstance(parsed, dict) and parsed.get("partial"):
            self.is_partial = True
        names = parsed.get(self._field) if isinstance(parsed, dict) else None
        if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
            raise BadAnswer(f"invalid listing of {self._field}: {parsed!r:.80}", definite=True)
        self.finished = not names
        return names
