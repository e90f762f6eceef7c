"""Recognizes a request header that is meant as a safeguard, but has the wrong name. Pure.

Proxies and libraries add headers of their own, so an unknown header is not an error in itself. It
is a mistake if it resembles one of the store's headers, or has the name of a query parameter.

Every unknown header of every request comes through here, so a lookup takes time in proportion to
the name's length: two names are similar if deleting at most one character from each makes them
equal, which covers an insertion, a deletion, a substitution and a transposition.
"""

import re
from functools import lru_cache
from typing import Final

_NAME_CHARS_MAX: Final = 64
_PUNCTUATION: Final = re.compile(r"[^a-z0-9]")
_VENDOR: Final = re.compile(r"x?(?:riak|dynamo)")

_HEADERS: Final = (
    "Content-Encoding",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "If-Unmodified-Since",
    "Link",
    "X-Dynamo-Attempt",
    "X-Dynamo-Deadline",
    "X-Dynamo-Session",
    "X-Riak-If-Not-Modified",
    "X-Riak-Vclock",
)
_FAMILIES: Final = ("X-Riak-Index-", "X-Riak-Meta-")
_PARAMETERS: Final = (
    *("r", "w", "dw", "rw", "pr", "pw", "n_val", "node_confirms", "sloppy_quorum"),
    *("basic_quorum", "notfound_ok", "ttl_s", "ttl_jitter", "vtag", "member"),
    *("prefix", "term_regex", "max_results", "continuation", "return_terms", "allow_partial"),
    *("returnbody", "returnvalue", "include_context", "reverse", "start", "end", "index", "json"),
    *("keep", "group", "plain_names"),
)
_COMMON_WORDS: Final = frozenset(
    {
        "attempt",
        "context",
        "deadline",
        "end",
        "group",
        "index",
        "json",
        "keep",
        "member",
        "prefix",
        "reverse",
        "session",
        "start",
    }
)
"""After `X-`, these are more likely to belong to a proxy or an application."""
METHOD_OVERRIDES: Final = frozenset(
    {"x-http-method", "x-http-method-override", "x-method-override"}
)
"""Some servers let these replace the method. Ignoring one could turn a delete into a write."""


def _letters_of(name: str) -> str:
    return _PUNCTUATION.sub("", name.lower())


def _variants_of(letters: str) -> list[str]:
    return [letters, *(letters[:at] + letters[at + 1 :] for at in range(len(letters)))]


def is_similar(name: str, other: str) -> bool:
    """Whether two names differ by at most about one typing error."""
    return not set(_variants_of(name)).isdisjoint(_variants_of(other))


def _without_vendor(letters: str) -> str:
    vendor = _VENDOR.match(letters)
    return letters[vendor.end() :] if vendor else letters


_SIMILAR: Final = {
    variant: name for name in _HEADERS for variant in _variants_of(_letters_of(name))
}
_SIMILAR_FAMILIES: Final = {
    variant: f"{name}NAME" for name in _FAMILIES for variant in _variants_of(_letters_of(name))
}
_BARE_HEADERS: Final = {_without_vendor(_letters_of(name)): name for name in _HEADERS} | {
    "context": "X-Riak-Vclock"
}
_BARE_PARAMETERS: Final = {_letters_of(name): name for name in _PARAMETERS} | {"ttl": "ttl_s"}


def header_meant_by(name: str) -> str | None:
    """The header that a header or query parameter of this name stands for, or None."""
    letters = _letters_of(name[:_NAME_CHARS_MAX])
    if meant := _BARE_HEADERS.get(_without_vendor(letters)):
        return meant
    for variant in _variants_of(letters):
        if variant in _SIMILAR:
            return _SIMILAR[variant]
    for family in _FAMILIES:
        for variant in _variants_of(letters[: len(_letters_of(family))]):
            if variant in _SIMILAR_FAMILIES:
                return _SIMILAR_FAMILIES[variant]
    return None


def parameter_meant_by(header: str) -> str | None:
    """The query parameter that a header of this name stands for, or None."""
    letters = _without_vendor(_letters_of(header[:_NAME_CHARS_MAX]))
    if letters.removeprefix("x") not in _COMMON_WORDS:
        letters = letters.removeprefix("x")
    return _BARE_PARAMETERS.get(letters)


def is_mistaken_header(name: bytes) -> bool:
    """Whether a header that the store does not have stands for some input that it does have."""
    return len(name) <= _NAME_CHARS_MAX and _is_mistaken(name)


@lru_cache(maxsize=1024)
def _is_mistaken(raw_name: bytes) -> bool:
    name = raw_name.decode("latin-1")
    if name.lower() in METHOD_OVERRIDES:
        return True
    bare = _letters_of(name).removeprefix("x")
    is_renamed = bare in _BARE_HEADERS and bare not in _COMMON_WORDS
    return bool(is_renamed or header_meant_by(name) or parameter_meant_by(name))
