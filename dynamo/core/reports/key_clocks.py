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
    """The result of a read, as the dotted version vector set that the replicas store.

    Attributes:
        siblings: the values and tombstones that the result is made of, the oldest first. Those of a
            data type are merged into one value.
        hidden: the values that are stored too, but that reads do not show because a newer one wins.
        clock: the writes seen, replaced ones included. A sibling has no clock of its own.
        context: the clock as `X-Riak-Vclock`; null if the key was not found.
        values: how many siblings a plain read returns; 0 if none of them is alive.
        reached_primary: false if only stand-ins answered.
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
    shown, hidden = list[Sibling](), list[Sibling]()
    for dot in sorted(stored, key=lambda dot: (stored[dot].modified_at_ms, dot)):
        (shown if dot in visible else hidden).append(
            replace(stored[dot], named_dot=names.name_dot(dot))
        )
    return shown, hidden, names.name_clock(state.version_vector())
