"""Splits a large move into waves, so that few partitions are *joint*: on two replica sets.

A joint partition costs its requests a further replica and a second quorum, however slowly it is
copied. Its deleted keys are not collected, and a new replica that is down causes hints. So a
partition is joint only while it is being copied, or will be soon. The others are *queued*: their
new replicas are decided, but the old ones serve alone.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from dynamo.core.cluster.placement import Placement
from dynamo.core.ids import NodeId
from dynamo.core.moves.survey import MoveProgress, Survey, copy_bytes, sources_of

WAVE_BYTES_MAX: Final = 128 * 2**20
"""The most data that one node copies in one wave of a move.

Each wave needs a new epoch, and copying this much takes longer than agreeing on one, even on an
idle node.
"""

WAVE_COPIES_MIN: Final = 4
"""The fewest partitions that a wave allows one node to copy.

It is more than a node copies at once, so the node stays busy while finished copies wait for the
next epoch.
"""


def in_waves(after: Placement, survey: Survey, bytes_max: int) -> Placement:
    """Queue the moves in `after` that do not fit into the current wave.

    Partitions that cannot be copied now have a wave of their own, and hold up no others.

    Args:
        after: the placement that follows the survey's.
        survey: the cluster now.
        bytes_max: the most data that one node has to copy in one wave.
    """
    before = survey.placement
    copies_max = max(
        bytes_max // max(copy_bytes(before, survey.progress_by_node), 1), WAVE_COPIES_MIN
    )
    copies = Counter[tuple[NodeId, bool]]()
    queued, changed = set(), [*after.changed]
    for partition in sorted(after.targets, key=lambda p: (p not in before.joint, p)):
        can_end = _can_finish_move(after, partition, survey.progress_by_node)
        waves = [(node, can_end) for node in after.newcomers(partition)]
        if partition in before.joint:
            copies.update(waves)
        elif _is_urgent(after, partition) or all(copies[wave] < copies_max for wave in waves):
            copies.update(waves)
            changed[partition] = after.epoch
        else:
            queued.add(partition)
            changed[partition] = before.changed[partition]
    return replace(after, queued=frozenset(queued), changed=changed)


def _can_finish_move(
    placement: Placement, partition: int, told: Mapping[NodeId, MoveProgress]
) -> bool:
    """Whether a partition's move can finish now: each new replica reaches each old one."""
    old = {*sources_of(placement, partition)}
    return old <= told.keys() and all(
        node in told and old.isdisjoint(told[node].failing) for node in placement.targets[partition]
    )


def _is_urgent(placement: Placement, partition: int) -> bool:
    """Whether the old replicas alone would give new writes fewer copies than they should have."""
    old = placement.replicas[partition]
    return (
        partition in placement.resizing
        or len(old) < len(placement.targets[partition])
        or not placement.gone.isdisjoint(old)
    )
