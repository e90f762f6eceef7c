"""Splits a rebalancing into waves, so that only a few partitions are copied at a time.

While a partition is copied it is *joint*: it has an old and a new replica set. Each request to a
joint partition needs an extra replica and a second quorum, for as long as the copying takes. Its
deleted keys are not collected, and a new replica that is down causes hints. A partition is
therefore joint only while it is being copied, or will be soon. The others are *queued*: their new
replicas are decided, but the old ones serve alone.

A partition with large collections also stays queued until its new replicas have their chunks, since
until then they could not acknowledge writes of these keys.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    RebalanceProgress,
    copy_sources_of,
    estimate_replica_bytes,
)

WAVE_BYTES_MAX: Final = 128 * 2**20
"""The maximum amount of data that one node copies in one wave of a rebalance.

Each wave needs a new epoch, and copying this much takes longer than agreeing on one, even on an
idle node.
"""

WAVE_COPIES_MIN: Final = 4
"""The minimum number of partitions that a wave allows one node to copy.

This exceeds the number that a node copies concurrently, so the node stays busy while finished
copies wait for the next epoch.
"""


def split_into_waves(
    after: Placement, survey: ClusterRebalanceProgress, bytes_max: int
) -> Placement:
    """Queue the partition moves in `after` that exceed the current wave or must wait for chunks.

    Partitions that cannot be copied now form a separate wave, so they do not block the others.

    Args:
        after: the proposed next placement.
        survey: the current placement, and the nodes' progress reports.
        bytes_max: the maximum amount of data that one node copies in one wave.
    """
    before = survey.placement
    copies_max = max(
        bytes_max // max(estimate_replica_bytes(before, survey.progress_by_node), 1),
        WAVE_COPIES_MIN,
    )
    copies = Counter[tuple[NodeId, bool]]()
    queued = set()
    changed = list(after.changed)
    for partition in sorted(after.targets, key=lambda p: (p not in before.joint_replicas, p)):
        can_end = _can_finish_move(after, partition, survey.progress_by_node)
        waves = [(node, can_end) for node in after.incoming_replicas(partition)]
        if _awaits_chunks(after, partition, survey):
            queued.add(partition)
            changed[partition] = (
                after.epoch if partition in before.joint_replicas else before.changed[partition]
            )
        elif partition in before.joint_replicas:
            copies.update(waves)
        elif _is_urgent(after, partition) or all(copies[wave] < copies_max for wave in waves):
            copies.update(waves)
            changed[partition] = after.epoch
        else:
            queued.add(partition)
            changed[partition] = before.changed[partition]
    return replace(after, queued=frozenset(queued), changed=changed)


def _can_finish_move(
    placement: Placement, partition: int, told: Mapping[NodeId, RebalanceProgress]
) -> bool:
    """Whether a partition's move can finish now: each new replica reaches each old one."""
    old = set(copy_sources_of(placement, partition))
    return old <= told.keys() and all(
        node in told and old.isdisjoint(told[node].failing) for node in placement.targets[partition]
    )


def _awaits_chunks(after: Placement, partition: int, survey: ClusterRebalanceProgress) -> bool:
    """Whether a partition's move should wait until its new replicas have its chunks."""
    before = survey.placement
    told = survey.progress_by_node
    old = after.replicas[partition]
    new = after.targets[partition]
    if partition in after.resizing or before.joint_replicas.get(partition) == new:
        return False
    # When a dead node is replaced, wait for the chunks only if that keeps writes working. It makes
    # no difference if the live replicas are a majority of the new replica set too (writes work
    # anyway), or are not a majority of the old set (writes fail anyway).
    live = copy_sources_of(after, partition)
    if len(live) < len(old) and (
        len(live) < majority(len(old)) or len(set(live) & set(new)) >= majority(len(new))
    ):
        return False
    progress = next((told[node] for node in live if node in told), None)
    if progress is None or partition not in progress.chunks.held:
        return False
    is_current = progress.epoch == before.epoch and before.targets.get(partition) == new
    return not (is_current and partition in progress.chunks.sent)


def _is_urgent(placement: Placement, partition: int) -> bool:
    """Whether the old replicas alone would give new writes fewer copies than they should have."""
    old = placement.replicas[partition]
    return (
        partition in placement.resizing
        or len(old) < len(placement.targets[partition])
        or not placement.departed_members.isdisjoint(old)
    )
