"""`term_regex`: the syntax of RE2, matched in linear time by Rust's `regex`.

A match with Python's `re` can take exponential time, and RE2 has no wheel for musl. `pydantic-core`
has one, and includes Rust's engine. The two syntaxes are close; this file translates the rest.
"""

import re
from collections.abc import Iterator
from typing import Final

from dynamo.errors import BadRequest

PATTERN_BYTES_MAX: Final = 1024
ITEMS_MAX: Final = 1000
"""The most characters, classes and operators in a pattern, with counted repetitions expanded."""

FOLDED_MAX: Final = 20
"""The most non-ASCII classes in a case-insensitive pattern. Each takes up to 5 ms to compile."""

_CLASS_NAMES: Final = (
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit"
)

_ESCAPE: Final = r"\\(?:[pPx]\{[^}]*\}|[pP].|x..|0[0-7]{0,2}|[1-7][0-7]{1,2}|.)"
_NAMED_CLASS: Final = r"\[:\^?[a-z]+:\]"
_NUMBER: Final = "(?:0|[1-9][0-9]*)"
_TOKEN: Final = re.compile(
    rf"""\\Q(?P<quoted>.*?)(?:\\E|\Z)
    | \[(?P<negated>\^?+)(?P<members>\]?+(?:{_NAMED_CLASS}|{_ESCAPE}|[^\]])*+)\]
    | (?P<flags>\(\?[imsU-]*\))
    | (?P<opens>\((?:\?P?<\w+>|\?[imsU-]*:)?)
    | (?P<repeats>[*+?]|\{{(?P<least>{_NUMBER})(?:,(?P<most>{_NUMBER})?)?\}})\??
    | {_ESCAPE} | .""",
    re.DOTALL | re.VERBOSE,
)
_MEMBER: Final = re.compile(
    rf"({_NAMED_CLASS}|\\[dDsSwW]|\\[pP](?:\{{[^}}]*\}}|.))|({_ESCAPE}|.)(?:-({_ESCAPE}|.))?",
    re.DOTALL,
)
_NAMES_A_BYTE: Final = re.compile(rb"(?:[^\\]|\\[^xC23]|\\x[0-7{])*+\\.", re.DOTALL)

_IGNORES_CASE: Final = re.compile(r"\(\?[msU]*i")
_BEYOND_ASCII: Final = re.compile(r"\\[pP]|-\\x\{[0-9a-fA-F]{3}")  # in Rust's syntax

_RUST_EQUIVALENTS: Final = {
    # These are ASCII in RE2, and Unicode in Rust.
    r"\d": "[0-9]",
    r"\D": "[^0-9]",
    r"\w": "[[:word:]]",
    r"\W": "[[:^word:]]",
    r"\s": r"[\t\n\f\r ]",
    r"\S": r"[^\t\n\f\r ]",
    r"\b": r"(?-u:\b)",
    r"\B": r"(?-u:\B)",
    r"\C": "(?s:.)",
    **{special: special for special in ".^$|[\\"},
}


class TermPattern:
    """A compiled `term_regex`, which filters the terms of an index query.

    Pattern and term are read as UTF-8. If the pattern is not UTF-8, or names a byte above 127, it
    matches bytes instead.

    Attributes:
        items: the pattern's size, counted as for `ITEMS_MAX`.
    """

    def __init__(self, pattern: bytes) -> None:
        """Raises `BadRequest` if the pattern is not valid, or too large."""
        from pydantic_core import SchemaError, SchemaValidator, core_schema

        is_text = pattern.decode(errors="ignore").encode() == pattern
        self._encoding = "utf-8" if is_text and not _NAMES_A_BYTE.match(pattern) else "latin-1"
        try:
            if len(pattern) > PATTERN_BYTES_MAX:
                raise ValueError(f"pattern is longer than {PATTERN_BYTES_MAX} bytes")
            in_rust, self.items = _translate_pattern(pattern.decode(self._encoding))
            schema = core_schema.str_schema(pattern=in_rust, regex_engine="rust-regex")
            self._accepts = SchemaValidator(schema).isinstance_python
        except (ValueError, SchemaError) as error:
            shown = pattern[:200].decode(errors="replace")
            why = str(error).rpartition(": ")[2]
            raise BadRequest(f'Invalid term regular expression "{shown}" : {why}') from error

    def is_found_in(self, term: bytes) -> bool:
        """Whether the term contains a match. Takes at most O(`items` * term length) time."""
        return self._accepts(term.decode(self._encoding, errors="replace"))


def _translate_pattern(pattern: str) -> tuple[str, int]:
    """The pattern in Rust's syntax and without captures, and its number of items."""
    parts: list[str] = []
    # The item count of each open group, and of the last atom, which a quantifier would repeat.
    counts = [0]
    last = 0
    for token in _TOKEN.finditer(pattern):
        if token["repeats"]:
            parts.append(token[0])
            times = max(int(token["most"] or token["least"] or 1), 1)
            counts[-1], last = counts[-1] + last * (times - 1) + 1, last * times + 1
        elif flags := token["flags"]:
            parts.append("" if flags == "(?)" else flags)
        elif opens := token["opens"]:
            if opens == "(" and pattern.startswith("?", token.end()):
                raise ValueError(
                    "(? must start a named group or flags; lookarounds are not supported"
                )
            parts.append(opens if opens.endswith(":") else "(?:")
            counts.append(0)
        elif token[0] == ")":
            parts.append(")")
            last = max(counts.pop(), 1) if len(counts) > 1 else 0
            counts[-1] += last
        else:
            items = list(_translate_items(token))
            parts += items
            counts[-1], last = counts[-1] + len(items), 1 if items else last
        if sum(counts) > ITEMS_MAX:
            raise ValueError("too many repetitions")
    translated = "".join(parts)
    if _IGNORES_CASE.search(translated) and len(_BEYOND_ASCII.findall(translated)) > FOLDED_MAX:
        raise ValueError(
            f"a pattern with (?i) cannot contain more than {FOLDED_MAX} non-ASCII classes"
        )
    return translated, counts[0]


def _translate_items(token: re.Match[str]) -> Iterator[str]:
    if token["quoted"] is not None:
        yield from map(_literal, token["quoted"])
    elif token["members"] is not None:
        members = (
            (_named_class(whole) if whole.startswith("[") else _translate_item(whole))
            if whole
            else "-".join(_translate_item(end) if end[1:] else _literal(end) for end in ends if end)
            for whole, *ends in _MEMBER.findall(token["members"])
        )
        yield f"[{token['negated']}{''.join(members)}]"
    else:
        yield _translate_item(token[0])


def _named_class(text: str) -> str:
    """Validate a class such as `[:alpha:]`. Rust reads an unknown name as a list of characters."""
    if text.strip("[:^]") not in _CLASS_NAMES.split():
        raise ValueError(f"unknown character class {text}")
    return text


def _translate_item(text: str) -> str:
    """Translate one character or escape sequence to Rust's regex syntax."""
    if text in _RUST_EQUIVALENTS:
        return _RUST_EQUIVALENTS[text]
    if len(text) == 1 or not text[1].isalnum():
        return _literal(text[-1])
    if text == r"\0" or (text[1:].isdigit() and len(text) > 2):
        return _literal(chr(int(text[1:], 8)))
    if text[1:4] in ("p{^", "P{^"):
        return f"\\{text[1].swapcase()}{{{text[4:]}"
    return text


def _literal(character: str) -> str:
    return f"\\x{{{ord(character):x}}}"
