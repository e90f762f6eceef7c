"""What one read of a key saw: its siblings with their dots, and its vector clock."""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.reports.dots import ActorNames, ActorOwners, NamedDot
from dynamo.core.reports.key_copies import Sibling, summarize_copy
from dynamo.core.versioning.siblings import Siblings


class KeyClocks(Struct, frozen=True, kw_only=True):
    """The result of a read, in the form that replicas store: a dotted version vector set.

    Attributes:
        siblings: The values and tombstones that make up the result, oldest first. The siblings of a
            data type are merged into one value.
        hidden: The values that are still stored, but that reads do not return because a newer value
            wins.
        clock: The vector clock, which also covers overwritten values. Siblings do not have
            individual clocks.
        context: The clock in `X-Riak-Vclock` format, or null if the key was not found.
        values: The number of siblings that a normal read returns, or 0 if all are deleted or
            expired.
        reached_primary: False if only stand-ins responded.
    """

    siblings: Sequence[Sibling]
    hidden: Sequence[Sibling]
    clock: Sequence[NamedDot]
    context: bytes | None
    values: int
    reached_primary: bool


def siblings_and_clock_of(
    state: Siblings, conflicts: Conflicts, origins: ActorOwners, now_ms: int
) -> tuple[list[Sibling], list[Sibling], list[NamedDot]]:
    """The fields `siblings`, `hidden` and `clock` of `KeyClocks`. Large values are truncated."""
    names = ActorNames(state.entries, origins)
    visible = {dot for dot, _ in visible_values(state, conflicts)}
    stored = summarize_copy(encode_siblings(state), now_ms).siblings()
    shown = list[Sibling]()
    hidden = list[Sibling]()
    for dot in sorted(stored, key=lambda dot: (stored[dot].modified_at_ms, dot)):
        (shown if dot in visible else hidden).append(
            replace(stored[dot], named_dot=names.name_dot(dot))
        )
    return shown, hidden, names.name_clock(state.version_vector())
