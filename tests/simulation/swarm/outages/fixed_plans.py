"""Minimal outage plans that tests extend."""

from dataclasses import replace

from tests.simulation.swarm.outages.plans import Plan

CLUSTER = Plan(
    nodes={"eu": 3},
    skews_ms={"eu": 0},
    outages=["down"],
    applications=[],
    ttl_s=1.5,
    stragglers_s_max=1.0,
)
REGIONS = replace(CLUSTER, nodes={"eu": 3, "us": 3}, skews_ms={"eu": 0, "us": 0}, outages=["cut"])
