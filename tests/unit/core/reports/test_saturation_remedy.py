"""The remedy for saturation lists only the steps that apply to the cluster."""

import re

import pytest
from msgspec.structs import replace

from dynamo.core.reports.health_summary import HealthSummary
from dynamo.core.reports.node_health import EventCounts
from dynamo.core.reports.saturation_remedy import saturation_remedy
from tests.unit.core.reports.situations import situation

ALIGNED = ["123", "456"]
UNALIGNED = ["123", "156", "426", "453"]


@pytest.mark.parametrize(
    ("machine_count", "rows", "local_health", "options"),
    [
        (3, ALIGNED, {"available_cores": 2}, []),
        (3, ALIGNED, {"available_cores": 4}, ["--processes"]),
        (3, UNALIGNED, {}, ["--align"]),
        (2, UNALIGNED, {}, []),
        (6, UNALIGNED, {}, []),
        (3, ALIGNED, {"recent": EventCounts(node_puts=100, coord_redirs=50)}, ["--route-by-key"]),
        (3, ALIGNED, {"recent": EventCounts(node_puts=100, coord_redirs=5)}, []),
    ],
)
def test_remedy_depends_on_cores_placement_and_forwarding(
    machine_count, rows, local_health, options
):
    machines = {f"n{index + 1}": f"m{index % machine_count}" for index in range(6)}
    replica_sets = {frozenset(f"n{digit}" for digit in row): 8 for row in rows}
    cluster = replace(
        situation(6, machines=machines, n1=local_health), replica_sets={3: replica_sets}
    )
    remedy = saturation_remedy(HealthSummary(cluster), {"n1"})
    assert re.findall(r"--[a-z-]+", remedy) == options
    assert "new machines" in remedy
