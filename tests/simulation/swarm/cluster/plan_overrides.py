"""Overrides the faults, quorums or settings of a generated plan."""

from dataclasses import replace

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from tests.simulation.swarm.cluster.nemesis import Troubles
from tests.simulation.swarm.cluster.plans import Plan


def with_troubles(plan: Plan, *kinds: str, loser: NodeId | None = None) -> Plan:
    """The same, with these troubles and no others."""
    troubles = Troubles(at_once=2, pause_s=0.3, lasts_s=3.0, kinds=kinds, loser=loser)
    return replace(plan, troubles=troubles, trouble_s=20.0)


def with_quorums(plan: Plan, w: int, *, sloppy: bool, n: int = 3) -> Plan:
    """Five nodes and one quorum for all writes."""
    mix = replace(
        plan.mix,
        clients=4,
        keys=["k0", "k1", "k2"],
        weights=(),
        pause_s=0.1,
        write_quorums=[WriteQuorum(n=n, w=w, sloppy=sloppy)],
        read_quorums=[ReadQuorum(n=n, r=n // 2 + 1, sloppy=sloppy)],
    )
    cluster = replace(plan.options.cluster, bucket_defaults={"n_val": n, "allow_mult": True})
    options = replace(plan.options, nodes=5, cluster=cluster)
    changes = replace(plan.changes, bucket_types=())
    plan = replace(plan, options=options, n=n, mix=mix, changes=changes)
    return with_settings(plan, hint_age_s_max=86_400.0, hints_bytes_max=2**20)


def with_settings(plan: Plan, **settings: float | bool) -> Plan:
    """The same, with nodes that are set otherwise."""
    options = plan.options
    changed = replace(options.settings, **settings)  # type: ignore[arg-type]
    return replace(plan, options=replace(options, settings=changed))
