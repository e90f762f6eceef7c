"""Builds single parts of a node for tests, with only the services that a test gives."""

from dataclasses import fields
from types import SimpleNamespace

from dynamo.node.context import NodeContext
from dynamo.node.freezes import FreezeFence
from dynamo.node.replica.replica import Replica
from dynamo.node.stats import Counters
from dynamo.node.transfers.slow_links import SlowLinks
from dynamo.settings.repair_switches import RepairSwitches
from dynamo.settings.schema import ClusterConfig, NodeConfig


def node_context(**given):
    """A context with the given fields and settings. Most of its other fields are None."""
    config, cluster = (
        SimpleNamespace(**{one.name: given.pop(one.name, one.default) for one in fields(settings)})
        for settings in (NodeConfig, ClusterConfig)
    )
    usual = {"config": config, "cluster": cluster, "counters": Counters(), "wall_ms": lambda: 0}
    usual["freezes"] = FreezeFence()
    usual["slow_links"] = SlowLinks(staging=None)
    usual["repairs"] = RepairSwitches(
        config.hinted_handoff, config.read_repair, config.anti_entropy
    )
    return NodeContext(**dict.fromkeys(NodeContext.__slots__) | usual | given)


def cluster_time(now_ms=lambda: 0):
    """A cluster time on which all nodes agree."""
    return SimpleNamespace(
        now_ms=now_ms, synchronised_now_ms=now_ms, majority_lower_bound_ms=now_ms
    )


def stores_with(**stores):
    """The given stores, on a disk that was never lost."""
    rebuild = SimpleNamespace(has_all_data=True, may_have_lost=lambda _: False)
    return SimpleNamespace(rebuild=rebuild, may_have_lost=rebuild.may_have_lost, **stores)


def replica_with(*, objects, hints, **given):
    """A replica that is sent no ballots or stamps. `given` is for its context."""
    ctx = node_context(**given)
    return Replica(ctx, cluster_time(ctx.wall_ms), stores_with(objects=objects, hints=hints), None)
