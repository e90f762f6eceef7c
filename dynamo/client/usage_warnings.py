"""Warns of likely mistakes that the server accepts silently, as Riak does."""

import inspect
import warnings
from collections.abc import Mapping
from typing import Final

from dynamo.core.buckets.property_rules import CONFLICT_POLICY
from dynamo.core.support.warning_codes import WarningCode, split_warnings

UNDELETED: Final = "an older value may survive the delete"
"""The warning for a delete that has reached no primary."""

UNREPLACED: Final = "the write was stored, but might not replace an older value"
"""The warning for a put that has reached no primary."""

KEEP_SIBLINGS: Final = "To keep them all, use a bucket with the default conflict policy"
"""The advice for a bucket that keeps only one of several concurrent writes."""

_SUPPRESSED_PREFIXES: Final = (
    f"{WarningCode.IGNORED_PARAMETER}: timeout ",
    f"{WarningCode.UNKNOWN_PARAMETER}: timeout ",
    f"{WarningCode.NO_VALUE_FOUND}:",
)


class UsageWarning(UserWarning):
    """A call is valid, but probably does not have the intended effect."""


class StandInWarning(UserWarning):
    """Only stand-ins responded to a request, so its result may be incomplete.

    Methods issue this warning if their result has no `reached_primary` attribute.
    """


class PartialResultWarning(UserWarning):
    """Keys may be missing from a result, or outdated.

    A range, listing, count or query issues this warning with `allow_partial`, or if it lies within
    one group and only stand-ins have responded.
    """


def warn_of_server_warnings(headers: Mapping[str, str]) -> None:
    """Issue each warning in a response's `X-Dynamo-Warning` header.

    A warning about `timeout` is dropped, because the client adds that parameter to every request,
    and enforces the deadline itself. A delete that has found no value reports that in its result.
    """
    if text := headers.get("x-dynamo-warning"):
        for warning in split_warnings(text):
            if not warning.startswith(_SUPPRESSED_PREFIXES):
                warn_at_caller(warning)


def why_no_siblings(properties: Mapping[str, object]) -> str | None:
    """The property that makes a bucket drop concurrent values, as "name=value"; None if none."""
    for name in ("last_write_wins", "write_once"):
        if properties.get(name):
            return f"{name}=true"
    if properties.get("allow_mult") or properties.get(CONFLICT_POLICY) == "causal":
        return None
    return "allow_mult=false"


def warn_of_stand_ins(consequence: str) -> None:
    """Warn that no primary answered. `consequence` says what that means for the result."""
    warn_at_caller(
        f"{consequence}: no primary was reached, and stand-ins hold only recent writes",
        StandInWarning,
    )


def warn_of_partial(what: str) -> None:
    """Warn that a result, such as a "count", may be incomplete."""
    text = f"the {what} is partial, because nodes are unreachable or hints are pending"
    warn_at_caller(text, PartialResultWarning)


def warn_at_caller(text: str, category: type[Warning] = UsageWarning) -> None:
    """Issue a warning, attributed to the line of the application that called the client."""
    frame = inspect.currentframe()
    level = 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("dynamo.client."):
        frame = frame.f_back
        level = level + 1
    warnings.warn(text, category, stacklevel=level)
