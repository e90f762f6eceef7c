"""Warns of grants and revocations that are valid, but probably do not do what was meant."""

import difflib
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from dynamo.core.ids import BUCKET_TYPE_BYTES_MAX
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import OF_CHANNELS, Grant, describe_scope
from dynamo.core.users.registry import User

_TYPES_NAMED_MAX: Final = 5  # the search for a similar name is slow


def warnings_about_user_change(
    change: UserChange, user: User, types: Mapping[bytes, bool]
) -> list[str]:
    """The warnings about a change.

    `user` is the user after it, and `types` tells for each bucket type whether it is active.
    """
    by_type = {grant.bucket_type: grant for grant in change.grant if grant.bucket_type}
    warnings = (
        warning for grant in by_type.values() for warning in _warnings_about_type(grant, types)
    )
    warning_lines = list(islice(warnings, _TYPES_NAMED_MAX))
    warning_lines += [
        f"channels do not belong to a database, so {grant.permission} is granted only on the"
        f" channel named {grant.bucket}; to cover all channels, grant it on `redis`"
        for grant in change.grant
        if grant.permission in OF_CHANNELS and grant.bucket.isdigit()
    ]
    return warning_lines + [
        f"{user.info.name} still has {grant.permission} on {describe_scope(grant.scope)} through a"
        " broader grant"
        for grant in change.revoke
        if user.has_permission(grant.permission, grant.scope)
        or user.channels.allows_channel(grant.permission, grant.scope[1])
    ]


def _warnings_about_type(grant: Grant, types: Mapping[bytes, bool]) -> Iterator[str]:
    name = grant.bucket_type
    is_active = types.get(grant.scope[0])
    if is_active is None:
        known = [type_name.decode("utf-8", "replace") for type_name in types]
        similar = difflib.get_close_matches(name[:BUCKET_TYPE_BYTES_MAX], known, n=1, cutoff=0.8)
        meant = (
            f"did you mean {similar[0]}?" if similar else "use `default` for buckets without a type"
        )
        if not similar and not grant.bucket:
            meant = f"for the bucket {name}, grant on `default {name}`"
        yield f"bucket type {name} does not exist, so the grant allows nothing yet; {meant}"
    elif not is_active:
        yield f"bucket type {name} is not active, so the grant allows nothing yet"
