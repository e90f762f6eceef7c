"""Guard scenarios: regression seeds, and coverage of the generated plans."""

import pytest

from tests.planted import readiness_bugs
from tests.simulation.swarm.guards.plans import TRIGGERS, VARIANTS, draw
from tests.simulation.swarm.runner import GUARDS, kind_of, run

pytestmark = pytest.mark.simulation


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "promise"),
    [
        pytest.param(1062, "checks of load balancers", id="all disks stall in turn"),
        pytest.param(1462, "checks of load balancers", id="a gateway is on the small side"),
        pytest.param(1766, "checks of load balancers", id="all nodes in reach are being refilled"),
        pytest.param(1110, "checks of load balancers", id="all certificates expire"),
        pytest.param(3806, "checks of load balancers", id="the only peer reaches nobody"),
        pytest.param(2790, "checks of load balancers", id="peers lose their quorums on slow links"),
        pytest.param(1000022, "checks of load balancers", id="no node serves most keys in time"),
        pytest.param(1406, "extended sessions", id="a node that is cut off is short of space"),
        pytest.param(1086, "promised sloppy writes", id="two disks hang and two nodes are down"),
        pytest.param(1838, "promised sloppy writes", id="the disk of the only primary hangs"),
        pytest.param(1582, "writes without a primary", id="two of five are cut off"),
        pytest.param(1006, "promised sloppy writes", id="all links are too slow to redial"),
        pytest.param(1182, "promised sloppy writes", id="all former coordinators are silent"),
        pytest.param(3574, "promised sloppy writes", id="two of four cannot store a placement"),
    ],
)
def test_protective_mechanisms_cause_no_outage_or_data_loss(seed, promise):
    assert kind_of(seed) == GUARDS
    result = run(seed)
    assert not result.violations, str(result)
    assert result.seen[promise]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "bug", "check"),
    [
        (2790, readiness_bugs.sentinel_keeps_addresses_of_slow_peers, "Sentinel"),
        (1000022, readiness_bugs.no_node_reports_a_quorum, "/ready?quorum=http"),
    ],
)
def test_detects_misdirected_clients_on_slow_links(seed, bug, check):
    with bug():
        result = run(seed)
    assert ("named", check) in {(violation.rule, violation.key) for violation in result.violations}


def test_seeds_cover_every_trigger_on_all_nodes():
    plans = [*map(draw, range(1000))]
    on_all = [plan for plan in plans if len(plan.victims) == plan.nodes]
    triggers = {*TRIGGERS, *VARIANTS.values()}
    assert {plan.trigger for plan in on_all if plan.is_in_turn} == triggers
    assert {plan.trigger for plan in on_all if not plan.is_in_turn} == triggers - {"stall", "wipe"}
