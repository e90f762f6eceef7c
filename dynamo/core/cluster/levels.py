"""The feature level of a cluster: which messages its nodes may send, and what they may store.

Each release supports feature levels up to its `LEVEL_MAX`. A node only sends and stores what the
cluster's feature level allows, which makes rolling upgrades possible. `node/membership/upgrade.py`
raises the feature level.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeVar

import msgspec

from dynamo.core.cluster.gossip_records import LEVEL, GossipRecord
from dynamo.errors import CodecError, LevelTooLow
from dynamo.version import VERSION

NAME: Final = LEVEL + b"cluster"

LEVEL_MIN: Final = 14
"""The feature level of the previous release, which is the lowest that a node runs at."""

LEVEL_MAX: Final = 15
"""The highest cluster feature level that this release supports."""

PREVIOUS_VERSION: Final = "0.15.0"
"""The release from which rolling upgrades start."""

STOP_ALL_NODES: Final = "stop all nodes, then start the new release on each of them"
"""The way forward for a cluster below `LEVEL_MIN`."""

LOCKED_WRITES_LEVEL: Final = 15
"""From this level, each lock of a transaction holds its own writes, and commit records have a
namespace of their own."""

TYPE_RECORD_LEVEL: Final = 15
"""From this level, each node stores the definitions of the bucket types in its settings."""

CLAIMS_LEVEL: Final = 15
"""A node whose release supports this level witnesses claims, whatever the cluster's level."""

GROUPS_LEVEL: Final = 15
"""From this level, a bucket type can have a `group_separator`."""

TTL_TAG_LEVEL: Final = 15
"""From this level, entries have a `ttl_tag`, which the previous release rejects in a write."""

_NAMED_MAX: Final = 10
_Name = TypeVar("_Name", bound=str)


class ReleaseInfo(NamedTuple):
    """A node's release and feature levels, as announced in the handshake.

    The defaults describe a peer that announces nothing, which only release 0.1.0 does.

    Attributes:
        version: the release's version.
        can: the highest feature level that the release supports.
        at: the feature level that the node is prepared to use. The node rejects peers whose `can`
            is lower.
    """

    version: str = "0.1.0"
    can: int = 1
    at: int = 1


class UpgradeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Whether the cluster's feature level can be raised.

    Attributes:
        level: The cluster's current feature level.
        level_max: The highest feature level that the responding node supports.
        obstacles: The nodes that are down or too old for `level_max`, each with the reason.
        warnings: Always empty. The commands of release 0.15.0 require this field.
    """

    level: int
    level_max: int
    obstacles: dict[str, str]
    warnings: list[str] = msgspec.field(default_factory=list)


def level_gossip_record(level: int) -> GossipRecord:
    """The cluster level as a gossip record. The higher level wins, so no vote is needed."""
    return GossipRecord(NAME, bytes([level]), b"")


def decode_level(record: GossipRecord) -> int:
    """The inverse of `level_gossip_record`.

    Raises:
        CodecError: the gossip record does not contain a valid feature level.
    """
    if record.name != NAME or len(record.version) != 1 or not record.version[0]:
        raise CodecError("feature level must be between 1 and 255")
    return record.version[0]


def require_level(current: int, needed: int, feature: str) -> None:
    """Raise `LevelTooLow` unless the cluster has the level that `feature` needs."""
    if current < needed:
        raise LevelTooLow(
            f"{feature} requires feature level {needed}, but this cluster is at level {current};"
            f" upgrade all nodes to version {VERSION}, then run `dynamo cluster upgrade`"
        )


def describe_old_node(node: str, level: int) -> str:
    """Why a node below `LEVEL_MIN` cannot run beside this release, and the remedy."""
    return (
        f"{node} runs at feature level {level}, but a rolling upgrade to the new release requires"
        f" version {PREVIOUS_VERSION} at level {LEVEL_MIN}; run `dynamo cluster upgrade` with that"
        f" version first, or {STOP_ALL_NODES}"
    )


def describe_node_problems(reasons: Mapping[_Name, str]) -> str:
    """Format a list of nodes and their problems, such as "n2 is down, n3 runs version 0.15.0"."""
    named = [f"{node} {reason}" for node, reason in reasons.items()]
    more = f", and {len(named) - _NAMED_MAX} more" if len(named) > _NAMED_MAX else ""
    return ", ".join(named[:_NAMED_MAX]) + more


def describe_upgrade_blockers(obstacles: Mapping[_Name, str]) -> str:
    """Why the level cannot be raised, and the remedy."""
    return (
        f"{describe_node_problems(obstacles)}. Start every node with version {VERSION}, or remove"
        " any nodes that are permanently gone"
    )
