"""Keeps the stored text of the numbers that an application with the `JSON` codec leaves. Pure.

A float cannot hold `12345678901234567.89`, and forgets the last zero of `1.10`. The application
still receives ordinary floats, because many libraries reject subclasses. Each one is a distinct
object, so its identity finds its text, wherever the application has moved it. If the application
has copied the document, for example through JSON, an equal number in the same place is unchanged.
"""

import json
import re
from collections.abc import Iterator

from dynamo.client.codecs import JSON
from dynamo.client.models.documents import NEGATIVE_ZERO, STRING_OR_NUMBER, Json, JsonPath
from dynamo.core.values import Value

_UNUSUAL_DIGITS = re.compile(rb"\.(?:\d+0(?!\d)|0000|\d{8}|(?<=\d{9}\.))")
"""A trailing zero, a number below 0.0001, or possibly more than 15 digits."""

_SHAPES = bytes.maketrans(b"123456789+-E]} \t\r\n", b"00000000000e,,,,,,")
_EXPONENT_SHAPE = re.compile(rb"0e0+(?![^,])")
"""Finds an exponent after `_SHAPES`. A pattern with a literal prefix is several times faster."""


def has_unusual_number(body: bytes) -> bool:
    """False if encoding would reproduce the text of each number. It may be True needlessly."""
    shape = body.translate(_SHAPES)
    return bool(
        (b"." in body and _UNUSUAL_DIGITS.search(body))
        or (b"-0" in body and NEGATIVE_ZERO.search(body))
        or (b"0e0" in shape and _EXPONENT_SHAPE.search(shape))
    )


class StoredNumbers:
    """The functions of the `JSON` codec for one read."""

    def __init__(self) -> None:
        self._texts: dict[int, str] = {}
        self._siblings: list[tuple[bytes, list[float]]] = []  # also keeps each `id` in use
        self._has_unusual_text = False
        self._others: list[StoredNumbers] = []

    def decode(self, value: Value) -> Json:
        """Parse a sibling, and remember the text of its floats."""
        floats: list[float] = []
        self._siblings.append((value.body, floats))

        def parse_float(text: str) -> float:
            number = float(text)
            floats.append(number)
            self._texts[id(number)] = text
            return number

        self._has_unusual_text |= has_unusual_number(value.body)
        return json.loads(value.body, parse_float=parse_float)

    def learn_texts_of(self, other: "StoredNumbers") -> None:
        """Also keep the digits of another key's numbers, which the application may move here."""
        if other._has_unusual_text and other is not self:
            self._others.append(other)

    def _text_of(self, number: float) -> str | None:
        texts = (source._texts.get(id(number)) for source in (self, *self._others))
        return next(filter(None, texts), None)

    def encode(self, data: Json) -> Value:
        """Encode the result of the application's function.

        Raises:
            ValueError: the `JSON` codec rejects it.
        """
        if not (self._has_unusual_text or self._others):
            return JSON.encode(data)
        numbers = list(_numbers_in(data))
        replaced = self._replaced_texts({id(number) for _, number in numbers})
        texts = {}
        for path, number in numbers:
            if text := self._text_of(number) or replaced.get((path, repr(number))):
                texts[path] = text
        # Zeros stand for those numbers, since the codec would reject 1e999 as infinite.
        value = JSON.encode(_with_zeros(data, texts))
        in_order = (texts.get(path, "").encode() for path, _ in numbers)
        body = STRING_OR_NUMBER.sub(
            lambda token: (token[1] and next(in_order)) or token[0], value.body
        )
        return Value(body=body, content_type=value.content_type)

    def _replaced_texts(self, kept: set[int]) -> dict[tuple[JsonPath, str], str]:
        """The texts of the stored numbers whose objects are not `kept`, by path and `repr`."""
        texts = {}
        for body, floats in self._siblings:
            for path, number in _numbers_in(_parse_again(body, iter(floats))):
                if isinstance(number, _NegativeZero):
                    texts[path, "0"] = "-0"
                elif id(number) in self._texts and id(number) not in kept:
                    texts[path, repr(number)] = self._texts[id(number)]
        return texts


class _NegativeZero(int):
    """Marks the place of a stored `-0`."""


def _parse_again(body: bytes, floats: Iterator[float]) -> Json:
    """The document as it was before the application could modify it, with the same floats."""
    return json.loads(
        body,
        parse_float=lambda _: next(floats),
        parse_int=lambda text: _NegativeZero() if text == "-0" else int(text),
    )


def _numbers_in(data: Json, path: JsonPath = ()) -> Iterator[tuple[JsonPath, float]]:
    """Yield each number with its path, in the order in which they are encoded."""
    if isinstance(data, dict | list | tuple):
        for step, item in data.items() if isinstance(data, dict) else enumerate(data):
            yield from _numbers_in(item, (*path, step))
    elif isinstance(data, int | float) and not isinstance(data, bool):
        yield path, data


def _with_zeros(data: Json, paths: dict[JsonPath, str], path: JsonPath = ()) -> Json:
    """A copy of `data` with 0 at each of the `paths`."""
    if isinstance(data, dict):
        return {name: _with_zeros(item, paths, (*path, name)) for name, item in data.items()}
    if isinstance(data, list | tuple):
        return [_with_zeros(item, paths, (*path, at)) for at, item in enumerate(data)]
    return 0 if path in paths else data
