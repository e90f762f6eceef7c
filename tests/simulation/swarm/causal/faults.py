"""The faults of the profile, and what they mean for the writes that meet them."""

from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.parts import faults

RECONNECT_S = 2.0
"""This long after a fault, the nodes can reach each other again."""

DURATION_S = OneOf(1.5, 4.0)


def variant(fault, name, scope="node", **attributes):
    usual = {"name": name, "scopes": (scope,), "duration_s": DURATION_S, "weight": 1}
    return fault.using(**usual | attributes)


SLOWDOWNS = (
    variant(faults.RandomSlowLinks, "slow_links", duration_s=4.0),
    variant(faults.Stutter, "stalls"),
)
"""These only make nodes stragglers."""

CALM_FAULTS = (
    *SLOWDOWNS,
    variant(faults.Kill, "kill"),
    variant(faults.PowerOff, "power_off"),
    variant(faults.Pause, "pause"),
    variant(faults.Partition, "isolate"),
)
"""During these, every node but the faulty one can reach most primaries of each key."""

SEVERE_FAULTS = (
    variant(faults.Partition, "split", "half", weight=2),
    variant(faults.FlappingPartition, "flapping_split", "half"),
    variant(faults.OneWayPartition, "one_way", "half"),
    variant(faults.Pause, "pause_two", "two nodes"),
    variant(faults.Kill, "kill_two", "two nodes", is_silent=OneOf(False, True)),
)

FAULTS = {
    fault.name: fault
    for fault in (
        *CALM_FAULTS,
        *SEVERE_FAULTS,
        variant(faults.RegionOutage, "region_cut", one_way_share=0),
    )
}


def outages_met_by(request, site, slowdowns=SLOWDOWNS):
    """The faults that a request may have noticed, other than mere slowdowns."""
    names = {fault.name for fault in slowdowns}
    return [
        step
        for fault in site.faults
        if fault.name not in names
        for step in fault.steps
        if step.began_s <= request.ended_s and request.began_s <= step.ended_s + RECONNECT_S
    ]


def is_within(request, fault):
    return fault.began_s < request.began_s and request.ended_s < fault.ended_s


def classify(write, site):
    """Record what the faults so far mean for a write of the round that has just settled."""
    write.settled_s = site.now_s()
    write.is_calm = True
    meets_onset = False
    for fault in outages_met_by(write, site):
        is_region_cut = fault.name == "region_cut"
        nodes = set(site.world.machines if is_region_cut else fault.victims)
        is_minor = fault.name in (calm.name for calm in CALM_FAULTS)
        write.is_calm &= is_region_cut or (is_minor and nodes.isdisjoint(write.nodes))
        meets_onset |= write.began_s <= fault.began_s
        sides = {node in nodes for node in write.nodes}
        if (fault.is_partition or is_region_cut) and is_within(write, fault) and len(sides) == 1:
            write.side = (fault.began_s, sides.pop())
    # An overwrite that a fault interrupts may compete by time, although few primaries have it.
    is_complete = write.is_acknowledged and not meets_onset
    write.spread_s = write.ended_s if is_complete else write.settled_s
