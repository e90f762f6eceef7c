"""Helpers that format the warnings and errors about unused input. Pure."""

from collections.abc import Container, Iterable
from typing import Final
from urllib.parse import quote

from dynamo.core.support.warning_codes import WarningCode

NAME_CHARS_MAX: Final = 40

UNWANTED_BODY: Final = (
    "this request must not have a body: send options in the query or in headers, such as a context"
    " in X-Riak-Vclock; to store a value, use PUT, and encode a slash in its key as %2F"
)


def ignored_parameter(name: str, reason: str) -> str:
    """The warning for a known query parameter that has no effect on a request."""
    return f"{WarningCode.IGNORED_PARAMETER}: {name} has no effect {reason}"


def ignored_parameters(names: Iterable[str], given: Container[str], reason: str) -> tuple[str, ...]:
    """The warnings for those of `names` that a request has given."""
    return tuple(ignored_parameter(name, reason) for name in names if name in given)


def printable_name(name: str) -> str:
    """A name from a request, shortened and escaped for use in a warning."""
    return quote(name[:NAME_CHARS_MAX], errors="replace")
