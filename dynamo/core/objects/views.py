"""An object as clients see it: its values, and the context for the next write."""

from collections.abc import Callable

import msgspec

from dynamo.core.datatypes.as_objects import join_datatype_siblings
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import expiry_check_time_ms
from dynamo.core.datatypes.members.queries import MemberQueryResult
from dynamo.core.datatypes.operations import ReadResult
from dynamo.core.encoding.codec import encoded_context_of
from dynamo.core.ids import Dot
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.leases import is_lease
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value, is_reclaimed
from dynamo.core.versioning.conditions import ResourceState, etag_of_dot, etag_of_siblings
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import only_stand_ins

_CAUSAL = Conflicts.CAUSAL  # looking up an enum member is slow


class ObjectView(msgspec.Struct, frozen=True):
    """An object as clients see it.

    Attributes:
        values: with their dots, tombstones included. Expired values are left out; if no
            value is alive, they are shown as tombstones.
        context: encoded. It covers all siblings, even if only one of them is shown. A key that was
            never written has one too, so that a write after this read is never an overwrite.
        exists: whether any of the values is not a tombstone.
        state: the merged siblings from the replicas, including those that are not shown.
        is_from_stand_ins: no primary has answered, so older values may be missing.
        is_causal: the key's bucket has the default conflict policy.
        expired: how many values have expired.
        now_ms: the cluster time of the view; 0 if no value has an expiry.
        content: the joined content, if the key holds a data type.
        selected: for a large collection, the members that were read into `content`.
        has_lease: the key has a lease, which `values` leaves out (`leases.py`).
    """

    values: list[tuple[Dot, Value]]
    context: bytes
    exists: bool
    state: Siblings
    is_from_stand_ins: bool = False
    is_causal: bool = False
    expired: int = 0
    now_ms: int = 0
    content: Content | None = None
    selected: MemberQueryResult | None = None
    has_lease: bool = False

    def as_resource_state(self) -> ResourceState:
        """What conditions are checked against: the single value, or all siblings together."""
        # A tombstone is a version too. A client may hold the short or the full form of a context.
        has_version = self.values or self.has_lease
        contexts = (self.state.context(), self.state.version_vector()) if has_version else ()
        if not self.exists:
            return ResourceState(False, "", 0, contexts)
        newest_ms = max(value.modified_at_ms for _, value in self.values)
        return ResourceState(True, self.etag(), newest_ms, contexts)

    def etag(self) -> str:
        """The ETag of an existing key, without quotes."""
        if len(self.values) == 1:
            return etag_of_dot(self.values[0][0])
        # The ETag includes the count of expired values, since expiry changes the response but not
        # the context. It uses the context without the key's hash, so an upgrade does not change it.
        return etag_of_siblings(encoded_context_of(self.state) + bytes(self.expired))

    def refuse_if_absence_unconfirmed(self, conflicts: Conflicts) -> None:
        """Refuse a conditional write that could hide a value on the unreachable primaries.

        Raises:
            QuorumError: only stand-ins say that the key is absent, and its bucket has no siblings.
        """
        if self.is_from_stand_ins and not (self.exists or conflicts is Conflicts.SIBLINGS):
            raise only_stand_ins()


def object_view_of(
    state: Siblings,
    conflicts: Conflicts,
    cluster_ms: Callable[[], int],
    by_stand_ins: bool = False,
    seen: ReadResult | None = None,
    key_hash: bytes = b"",
) -> ObjectView:
    """The client's view of a stored state, after expiry and the bucket's conflict resolution.

    A large collection is shown without members, unless `seen` supplies the members that were read.
    With `key_hash`, the view's causal context is valid only for this key (`api/contexts.py`).
    """
    values = visible_values(state, conflicts)
    context = encoded_context_of(state, key_hash)
    is_causal = conflicts is _CAUSAL
    exists = may_expire = is_typed = has_lease = False
    for _, value in values:
        exists = exists or not value.deleted
        may_expire = may_expire or value.expires_at_ms is not None
        if value.deleted:
            may_expire = may_expire or is_reclaimed(value)
            has_lease = has_lease or is_lease(value)
        elif value.datatype_state:
            is_typed = True
    if not (may_expire or is_typed):
        return ObjectView(values, context, exists, state, by_stand_ins, is_causal)
    now_ms = expiry_check_time_ms((value for _, value in values), cluster_ms)
    content = None
    if is_typed:
        values, content = join_datatype_siblings(state, now_ms, seen)
    if has_lease:
        values = [entry for entry in values if not is_lease(entry[1])]
    selected = next(iter(seen.answers.values())) if seen and seen.answers else None
    if content is not None and selected is not None:
        content = selected.content_with_selected(content)
    shown = [
        (dot, value)
        for dot, value in values
        if not (value.has_expired(now_ms) or is_reclaimed(value))
    ]
    expired = len(values) - len(shown)
    exists = any(not value.deleted for _, value in shown)
    if not exists:
        shown = [(dot, _as_tombstone(value)) for dot, value in values]
    return ObjectView(
        shown,
        context,
        exists,
        state,
        by_stand_ins,
        is_causal,
        expired,
        now_ms,
        content,
        selected,
        has_lease,
    )


def _as_tombstone(value: Value) -> Value:
    return Value(body=b"", content_type="", modified_at_ms=value.modified_at_ms, deleted=True)
