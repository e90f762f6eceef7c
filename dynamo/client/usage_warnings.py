"""Warns of likely mistakes that the server accepts silently, as Riak does."""

import inspect
import warnings
from collections.abc import Iterable, Mapping
from typing import Final

from dynamo.core.buckets.property_rules import known_property_names
from dynamo.core.support.typos import probably_meant_name

UNDELETED: Final = "an older value may outlive the delete"
"""The warning for a delete that has reached no primary."""

UNREPLACED: Final = "the write is stored, but is concurrent with any older value"
"""The warning for a put that has reached no primary."""


class UsageWarning(UserWarning):
    """The request is valid, but probably does not do what its author meant."""


class StandInWarning(UserWarning):
    """Only stand-ins answered a call, so its result may be incomplete.

    It is issued by calls whose result has no `reached_primary` field to say so.
    """


def unknown_properties(names: Iterable[str]) -> dict[str, str | None]:
    """Map each unknown property name to the known name that was probably meant, or to None."""
    known = known_property_names() | {"name"}  # reads include "name", and a user may write it back
    return {name: probably_meant_name(str(name), known) for name in names if name not in known}


def warn_of_misspelt_properties(names: Iterable[str]) -> None:
    """Warn of each property whose name is a near miss of a known one."""
    for name, suspected in unknown_properties(names).items():
        if suspected is not None:
            warn_at_caller(
                f"the property {name!r} is stored, but has no effect. Did you mean {suspected}?"
                " If not, pass allow_unknown=True"
            )


def why_no_siblings(properties: Mapping[str, object]) -> str | None:
    """The property that makes a bucket drop concurrent values, as "name=value"; None if none."""
    for name in ("last_write_wins", "write_once"):
        if properties.get(name):
            return f"{name}=true"
    return None if properties.get("allow_mult") else "allow_mult=false"


def warn_of_unused_resolver(bucket: str, properties: Mapping[str, object]) -> None:
    """Warn if the bucket keeps no siblings, so that its resolver is never called."""
    if not properties.get("consistent") and (reason := why_no_siblings(properties)):
        warn_at_caller(
            f"the resolver of the bucket {bucket!r} is never called: the bucket has"
            f" {reason}, so of concurrent updates one"
            " is kept and the others are lost. Use a bucket with allow_mult=true and without"
            " last_write_wins, as those of a new bucket type are"
        )


def warn_of_dropped_expiry(bucket: str) -> None:
    """Warn that an update has replaced a value that expires by one that does not."""
    warn_at_caller(
        f"update() has removed the expiry of a value in the bucket {bucket!r}, so it never expires."
        " Pass keep_ttl=True to keep the expiry, ttl_s to set a new one, or ttl_s=0 to remove it"
    )


def warn_of_stand_ins(consequence: str) -> None:
    """Warn that no primary answered. `consequence` says what that means for the result."""
    warn_at_caller(
        f"{consequence}: no primary was reached, and stand-ins hold only recent writes",
        StandInWarning,
    )


def warn_at_caller(text: str, category: type[Warning] = UsageWarning) -> None:
    """Issue a warning, attributed to the line of the application that called the client."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("dynamo.client."):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, category, stacklevel=level)
