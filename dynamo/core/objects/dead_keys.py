"""When a stored state becomes dead (deleted or expired), and the tombstone that replaces it."""

from dynamo.core.datatypes.join import datatype_versions_of, decoded_siblings_of, incarnations_of
from dynamo.core.datatypes.merging import deletes
from dynamo.core.datatypes.versions import (
    DatatypeVersion,
    cancelled_creations_of,
    encode_version,
    required_level_of,
)
from dynamo.core.encoding.codec import (
    UNDECIDED,
    consistent_version_of,
    decode_siblings,
    encode_value,
    latest_stored_expiry_ms,
    ledger_of,
    single_value_death_ms,
    stamp_of,
    stamps_in,
    with_stamp_and_version,
)
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.objects.leases import LEASE_MS, leased_at_ms
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import EXPIRED_TYPE, Value, is_reclaimed
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.versioning.stamps import inherited_stamps
from dynamo.errors import CodecError


def death_ms(encoded: bytes) -> int | None:
    """The instant from which encoded siblings are dead: each is a tombstone or has expired.

    Returns 0 if all are tombstones. Returns None if a sibling never expires or is malformed, or if
    there are no siblings.
    """
    at_ms = latest_stored_expiry_ms(encoded)
    if at_ms != UNDECIDED:
        return at_ms
    try:
        values = decoded_siblings_of(decode_siblings(encoded))
        instants = [value.expires_at_ms for value in values if not value.deleted]
        if any(stamps_in(encoded)):
            # A tombstone with a higher stamp may hide a value, so do not report "all tombstones"
            # (0).
            instants.append(1)
        may_have_no_say = None in instants and any(
            required_level_of(value) >= 3 for value in values
        )
        if may_have_no_say or (instants and any(map(cancelled_creations_of, values))):
            # A sibling without an expiry may adopt another's, or a delete may have cancelled it.
            instants = [
                incarnation.expires_at_ms
                for incarnation in incarnations_of(datatype_versions_of(values), NEVER_MS)
            ]
            plain = [value for value in values if not (value.datatype_state or value.deleted)]
            instants += [1, *(value.expires_at_ms for value in plain)]
    except CodecError:
        return None
    return None if None in instants else max(filter(None, instants), default=0)


def is_dead(encoded: bytes, now_ms: int) -> bool:
    """Whether there are siblings, and each is a tombstone or has expired."""
    at_ms = death_ms(encoded)
    return at_ms is not None and at_ms <= max(now_ms, 0)


def is_collectable(encoded: bytes, now_ms: int) -> bool:
    """Whether a key may be purged: it is deleted or expired, and its deletes are old enough.

    A recent delete must stay, since it may still cancel a concurrent creation of the key. So must a
    recent lease, whose load may still be running.
    """
    if (at_ms := single_value_death_ms(encoded)) is not None:
        return at_ms <= now_ms or not at_ms
    if not is_dead(encoded, now_ms):
        return False
    return max(cancels_writes_until_ms(encoded), _leased_until_ms(encoded)) < max(now_ms, 0)


def _leased_until_ms(encoded: bytes) -> int:
    try:
        at_ms = leased_at_ms(decode_siblings(encoded))
    except CodecError:
        return -1
    return -1 if at_ms is None else at_ms + LEASE_MS


def cancels_writes_until_ms(encoded: bytes) -> int:
    """The time up to which a state's deletes cancel concurrent creations of the key; else -1."""
    try:
        ended = filter(
            None, map(cancelled_creations_of, decoded_siblings_of(decode_siblings(encoded)))
        )
        return max((creations.at_ms for creations in ended), default=-1)
    except CodecError:
        return -1


def tombstone_for(state: Siblings, *, wins: bool = False, has_expired: bool = False) -> bytes:
    """The encoded tombstone that may take the place of all siblings of a state.

    It takes the conflict policy and the write time of the sibling that hides the most concurrent
    values, so it hides exactly what the siblings hid. A data
    type's tombstone covers the dots of all entries, present or removed, so a concurrent update
    revives none. It also keeps the siblings' ordering stamps, and their record of the writes that
    deletes have cancelled (`datatypes/merging/deletes.py`). The tombstone of a consistent object
    keeps its stamp and its ledger.

    With `wins` (delete-wins), the tombstone also cancels concurrent versions of a
    data type, unless they recreated the key later. Without that, an older string that the tombstone
    has not seen would become visible.

    With `has_expired`, reads do not show the tombstone as a sibling of a concurrent write, unless
    it also replaces a client's delete.

    Raises:
        CodecError: a stored value is malformed.
    """
    values = decoded_siblings_of(state)
    at_ms = max((value.modified_at_ms for value in values), default=0)
    if versions := datatype_versions_of(values):
        ended = (
            deletes.cancellations_after_delete(versions, {}, at_ms)
            if wins
            else deletes.merge_cancellations(versions)
        )
        stamps = {version.stamp for version in versions}
        has_one = len(stamps) == 1 and len(versions) == len(values)
        stamp = stamps.pop() if has_one else inherited_stamps(stamps)
        version = DatatypeVersion(
            state.version_vector(), encoding=4 if ended else 2, ended=ended, stamp=stamp
        )
        return encode_value(encode_version(version, at_ms))
    policies = {value.policy for value in values}
    policy = next(
        (policy for policy in (Conflicts.LATEST, Conflicts.SIBLINGS) if policy in policies), None
    )
    if policy is Conflicts.LATEST:  # the time of a sibling hides nothing
        at_ms = max(value.modified_at_ms for value in values if not value.is_kept_as_sibling)
    has_delete = any(
        value.deleted and not (value.is_touch or is_reclaimed(value)) for value in values
    )
    kind = EXPIRED_TYPE if has_expired and not has_delete else ""
    tombstone = Value(
        body=b"", content_type=kind, modified_at_ms=at_ms, deleted=True, policy=policy
    )
    ordered = [
        (stamp_of(encoded), its, ledger_of(encoded))
        for _, encoded in state.dots()
        if (its := consistent_version_of(encoded))
    ]
    return (
        with_stamp_and_version(encode_value(tombstone), *max(ordered))
        if ordered
        else encode_value(tombstone)
    )
