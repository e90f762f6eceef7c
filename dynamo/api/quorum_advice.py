"""Finds the weaker quorums with which a failed request would succeed.

An error names only the first requirement that was missed, but a request may have several, for both
a read and a write. The advice lowers each of them to what the reachable nodes can meet.
"""

import enum

from msgspec.structs import replace

from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.cluster.attainable_quorums import (
    AttainableQuorum,
    attainable_in_all_partitions,
    attainable_quorum,
)
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.values import Conflicts
from dynamo.errors import QuorumError
from dynamo.node.membership.cluster_view import ClusterView


class Access(enum.Flag):
    """What a request does, which determines the quorums that it needs."""

    READ = enum.auto()
    WRITE = enum.auto()
    DELETE = enum.auto()  # `rw` applies
    NO_CONTEXT = enum.auto()  # a delete that must find the values to delete
    STRICT_CONDITION = enum.auto()  # lower quorums would be raised to a majority
    SLOPPY_CONDITION = enum.auto()
    TOUCH = enum.auto()  # only a primary can change a TTL
    QUERY = enum.auto()  # only primaries count


def weaker_quorums(
    view: ClusterView, error: QuorumError, key: Key, options: RequestOptions, access: Access
) -> dict[str, int]:
    """The parameters to override; empty if none are known to work.

    If the key's name is empty, the advice applies to every key in its bucket.

    Raises:
        QuorumTooLarge: one of the bucket's own quorums exceeds N.
    """
    properties = view.properties.properties_of(Bucket(key.bucket_type, key.bucket))
    if properties is None or properties.consistent or Access.STRICT_CONDITION in access:
        return {}
    n = min(properties.n_val, options.n_val or properties.n_val)
    sloppy = properties.sloppy_quorum if options.sloppy_quorum is None else options.sloppy_quorum
    sloppy = sloppy and Access.QUERY not in access
    bounds = _attainable(view, key, n, sloppy=sloppy)
    missed = error.what.lower()
    if error.got < bounds.bound_for(missed):
        # Nodes that seem reachable have failed, so rely only on what the error proves.
        counts_primaries = missed in ("pr", "pw") or not sloppy
        proven = min(error.got, 1)
        replicas = min(bounds.replicas, 1 if sloppy and counts_primaries else proven)
        bounds = AttainableQuorum(replicas, proven if counts_primaries else 0, replicas)
    # See `ObjectView.refuse_if_absence_unconfirmed`.
    needs_primary = (
        Access.SLOPPY_CONDITION in access and properties.conflicts is not Conflicts.SIBLINGS
    )
    needs_primary = needs_primary or Access.TOUCH in access
    if Access.NO_CONTEXT in access and properties.conflicts is Conflicts.CAUSAL:
        needs_primary = True  # see `DeleteSteps.read`
    if not bounds.replicas or (needs_primary and not bounds.primaries):
        return {}
    # Lower one at a time, because setting `r` or `w` changes the effect of `rw` and of `dw`.
    lowered: dict[str, int] = {}
    while change := _next_change(properties, replace(options, **lowered), access, bounds):
        lowered.update(change)
    if options.rw is not None and lowered.keys() & {"r", "w"}:  # only both may accompany `rw`
        read, write = properties.delete_quorums(replace(options, **lowered))
        lowered.update(r=read.r, w=write.w)
    return lowered


def _attainable(view: ClusterView, key: Key, n: int, *, sloppy: bool) -> AttainableQuorum:
    if key.key:
        preference = view.preference_list(view.generations.encode_key(key), n)
        return attainable_quorum(preference, view.reachable, n, sloppy=sloppy)
    prefix = encode_bucket(Bucket(key.bucket_type, key.bucket))
    count = view.replica_count_overrides.override_for(prefix, n)
    reachable = frozenset(view.reachable)
    return attainable_in_all_partitions(view.ring, count, reachable, n, sloppy=sloppy)


def _next_change(
    properties: Properties, options: RequestOptions, access: Access, bounds: AttainableQuorum
) -> dict[str, int]:
    """The first parameter that exceeds its bound, with that bound; empty if there is none."""
    is_delete = Access.DELETE in access
    if Access.READ in access:
        read = (
            properties.delete_quorums(options)[0] if is_delete else properties.read_quorum(options)
        )
        # Without `notfound_ok`, only replicas that have the key count, and there may be just one.
        limits = bounds if read.notfound_ok else AttainableQuorum(1, 0, 1)
        if change := _first_excess(limits, r=read.r, pr=read.pr, node_confirms=read.node_confirms):
            return change
    if Access.WRITE not in access:
        return {}
    write = properties.delete_quorums(options)[1] if is_delete else properties.write_quorum(options)
    change = _first_excess(
        bounds, w=write.w, pw=write.pw, node_confirms=write.node_confirms, dw=write.dw
    )
    if "dw" in change:  # the higher of the two applies, so the advice names both
        return {"w": write.w, **change}
    return change


def _first_excess(bounds: AttainableQuorum, **counts: int) -> dict[str, int]:
    for name, count in counts.items():
        if count > bounds.bound_for(name):
            return {name: bounds.bound_for(name)}
    return {}
