"""An object as clients see it: its values, and the context for the next write."""

import msgspec

from dynamo.core.codec import encode_context
from dynamo.core.conflicts import visible_values
from dynamo.core.ids import Dot
from dynamo.core.quorum import Conflicts
from dynamo.core.siblings import Context, Siblings
from dynamo.core.values import Value


class ObjectView(msgspec.Struct, frozen=True):
    """An object as clients see it.

    Attributes:
        values: with their dots, tombstones included.
        context: encoded. It covers all siblings, even if only one of them is shown.
        exists: whether any of the values is no tombstone.
        state: all that the replicas hold.
        is_from_stand_ins: no primary has answered, so older values may be missing.
    """

    values: list[tuple[Dot, Value]]
    context: bytes
    exists: bool
    state: Siblings
    is_from_stand_ins: bool = False

    def is_version(self, context: Context) -> bool:
        """Whether a context names exactly this version. A tombstone is a version, too."""
        # Clients may still have a whole context from a release that did not shorten long ones.
        return bool(self.values) and context in (self.state.context(), self.state.seen())


def view_of(state: Siblings, conflicts: Conflicts, *, by_stand_ins: bool = False) -> ObjectView:
    """The object with this state, in a bucket that resolves conflicts in this way."""
    values = visible_values(state, conflicts)
    exists = False
    for _, value in values:
        exists = exists or not value.deleted
    return ObjectView(values, encode_context(state.context()), exists, state, by_stand_ins)
