"""The stable codes of HTTP warnings, shared by the server, the client and the HTTP reference.

A warning has the form `code: text`. The `X-Dynamo-Warning` header and the `warning` field of a bulk
result contain one or more, separated by `; `. A released code never changes its name or meaning.
"""

import re
from enum import StrEnum
from typing import Final, Self

_CODE: Final = r"[a-z]+(?:-[a-z]+)+"
_SEPARATOR: Final = re.compile(rf"; (?={_CODE}: )")
_LEADING_CODE: Final = re.compile(rf"(?:^|[;,] ?)({_CODE}):")  # commas join repeated headers


class WarningCode(StrEnum):
    """A warning code, with its description in the reference, to which the links are relative."""

    description: str

    def __new__(cls, code: str, description: str) -> Self:
        """Create a member whose value is `code`."""
        member = str.__new__(cls, code)
        member._value_ = code
        member.description = description
        return member

    UNKNOWN_PARAMETER = "unknown-parameter", "A parameter was ignored, such as a cache buster."
    IGNORED_PARAMETER = (
        "ignored-parameter",
        "The parameter does not apply to this request, such as `w` on a read or `r` on an"
        " unconditional write.",
    )
    UNKNOWN_VALUE = (
        "unknown-value",
        "A header's value cannot be used, such as an invalid date in `If-Modified-Since`.",
    )
    IGNORED_HEADER = (
        "ignored-header",
        "The header does not apply to this request, such as `X-Riak-Vclock` on a read.",
    )
    IGNORED_PROPERTY = (
        "ignored-property",
        "The bucket property only tunes Riak, or is a read-only one that was written back.",
    )
    HIDDEN_SIBLINGS = (
        "hidden-siblings",
        "A bucket that may contain keys now shows only one value of each. Its siblings stay stored"
        " until their key is written again.",
    )
    MERGING_DATABASE = (
        "merging-database",
        "An ordered Redis database has become [merging](promises.md#merging-databases). The text"
        " lists the commands that will fail or are no longer atomic.",
    )
    UNATTAINABLE_QUORUM = (
        "unattainable-quorum",
        "An update of a bucket or type left a quorum above `n_val`, or `n_val` above the number"
        " of nodes. A change to a type is rejected instead if it would put a quorum above `n_val`"
        " in a bucket with its own properties.",
    )
    UNCONFIRMED_CHANGE = (
        "unconfirmed-change",
        "The named nodes did not confirm a property change, and may use the previous properties"
        " until shortly after they reconnect.",
    )
    REDUCED_DURABILITY = (
        "reduced-durability",
        "A write met its `w`, but not the [built-in `dw`](../http/buckets.md#n-r-and-w).",
    )
    NO_VALUE_FOUND = (
        "no-value-found",
        "A delete found no value, but [stored a tombstone"
        " anyway](promises.md#deletes-during-outages).",
    )
    NOT_RETRYABLE = (
        "not-retryable",
        "The write has an [idempotency key](../http/retries.md), but a retry would be rejected.",
    )
    VALUES_OMITTED = (
        "values-omitted",
        "A write or delete through `/versions` succeeded, but its response has no values and no"
        " context.",
    )


def split_warnings(text: str) -> list[str]:
    """The warnings in a non-empty header. A warning's own text may contain semicolons."""
    return _SEPARATOR.split(text)


def parse_warning_codes(text: str) -> frozenset[str]:
    """The codes of the warnings in `text`, including any that only a later release declares."""
    return frozenset(_LEADING_CODE.findall(text))
