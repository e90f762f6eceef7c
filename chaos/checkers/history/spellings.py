"""Normalizes the clients, keys, ids and values of a history file, so that 7 and "7" are equal.

Stores that hold only strings return 7 as "7". A string is therefore treated as the number, list or
object that it spells, if that value also occurs in the same field of the file. All other strings
remain distinct, such as "1.1" and "1.10".
"""

import json
from collections.abc import Iterable
from contextlib import suppress

from chaos.checkers.history.entries import DECODER, JsonEntry


class SpellingNormalizer:
    """Maps a JSON value to one text, the same for 7 and "7" if the file has 7 in that field.

    The items of the lists `values` and `saw` count as the field `value`.
    """

    def __init__(self, entries: Iterable[JsonEntry]) -> None:
        self._typed = {name: set[str]() for name in ("client", "key", "id", "value")}
        for _, fields in entries:
            found = [(name, fields.get(name)) for name in self._typed]
            for items in (fields.get("values"), fields.get("saw")):
                found += [("value", item) for item in items] if isinstance(items, list) else []
            for name, value in found:
                if not isinstance(value, str | None):
                    self._typed[name].add(_encode(value))

    def normalize(self, field: str, value: object) -> str:
        """The text that stands for a JSON value in this field."""
        if not isinstance(value, str):
            return _encode(value)
        if self._typed[field] and value == value.strip():
            with suppress(ValueError, RecursionError):
                if (text := _encode(DECODER.decode(value))) in self._typed[field]:
                    return text
        return value


def _encode(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True)
