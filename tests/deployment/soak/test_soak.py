"""Upgrades the manual's deployment under load, and then keeps it busy through repeated faults.

It takes about 25 minutes. Add `-rP` to see the measurements.
"""

import math
import time
from collections import Counter
from itertools import cycle, product

import pytest

from tests.benchmarks.figures import tell
from tests.deployment.guide import FRONTS, booted_for_upgrade, run_section, upgrade
from tests.deployment.hosts import until
from tests.deployment.soak.cluster import ADDRESSES, NODES, SLOW_ENDS, Cluster
from tests.deployment.soak.load import DEFAULT_POLICY_WORKLOADS, LARGE, Load
from tests.support.releases import BAD_LOG, PREVIOUS_RELEASE

SOAK_S = 20 * 60
ROUNDS = 2
SLOW_LINK_S = 90
WARM_UP_S = 45
FAULT_DURATIONS_S = (20, 3, 12)
SETTLE_S = 2
HEALTHY_S = 15
CONTEST_SUCCESSES_MIN = SOAK_S / 2
GROWTH_MAX = {
    "memory_own_bytes": 32e6,
    "open_files": 5,
    "event_loop_tasks": 5,
    "watches": 0,
    "staged_bytes": 0,
}

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(SOAK_S + 1800)]


def recover(cluster, load):
    until(cluster.is_connected)
    load.healthy_since_s = time.monotonic() + SETTLE_S
    time.sleep(HEALTHY_S)
    # A later fault can make a watch reconnect, which would erase the evidence of a missed change.
    load.compare_watches()


def inject_faults(cluster, load):
    """Each round has a slow link and then brief faults. Returns the slow links' measurements."""
    began_s = time.monotonic()
    faults = zip(cluster.faults(), cycle(FAULT_DURATIONS_S))
    slow_links = []
    for number in range(1, ROUNDS + 1):
        load.healthy_since_s = math.inf
        with cluster.slow_link():
            slow_links.append(cluster.measure_slow_link(SLOW_LINK_S))
        recover(cluster, load)
        for fault, duration_s in faults:
            load.healthy_since_s = math.inf
            with fault:
                time.sleep(duration_s)
                if duration_s == max(FAULT_DURATIONS_S):
                    assert not cluster.is_connected(), "the fault had no effect"
            recover(cluster, load)
            if time.monotonic() > began_s + SOAK_S * number / ROUNDS:
                break
    return slow_links


def test_upgraded_deployment_keeps_its_data_and_releases_its_resources(debian, tmp_path):
    with booted_for_upgrade([FRONTS["front"], *ADDRESSES], debian, tmp_path) as machines:
        run_section(machines, "operate/deployment.md", "Three machines")
        assert PREVIOUS_RELEASE.version in machines[ADDRESSES[0]].do("dynamo --version")
        cluster = Cluster(machines)
        load = Load(machines[FRONTS["front"]])

        with load.running():
            upgrade(machines, ADDRESSES)
            load.healthy_since_s = time.monotonic() + SETTLE_S
            with load.watching():
                time.sleep(WARM_UP_S)
        load.add_clients(DEFAULT_POLICY_WORKLOADS)
        load.add_contests(machines[FRONTS["front"]])
        before = cluster.measure_idle_resources()
        warm_up_counts = {client: client.counts.copy() for client in load.clients}

        with load.watching(), load.running():
            slow_links = inject_faults(cluster, load)
        counts = {client: client.counts - warm_up_counts[client] for client in load.clients}
        contest_counts = {contest: sum(contest.counts, Counter()) for contest in load.contests}
        after = cluster.measure_idle_resources()
        violations = load.find_violations()
        task_failures = [cluster.read_statistics(node)["task_failures_total"] for node in NODES]
        logs = "".join(machines[address].do("journalctl -u dynamo") for address in ADDRESSES)

    (tmp_path / "nodes.log").write_text(logs)
    for client in load.clients:
        tell(f"{client.name}: {dict(warm_up_counts[client])}, then {dict(counts[client])}")
    for contest, count in contest_counts.items():
        tell(f"{contest.name}: {dict(count)}")
    for watch in load.watches:
        tell(f"{watch.name}: {dict(watch.counts)}")
    for highest in slow_links:
        tell(f"highest values during a slow link: {highest}")
    for subject, used in after.items():
        tell(f"{subject}: {before[subject]} after the warm-up, {used} at the end")
    for key, violation, history in violations:
        tell(f"{key}: {violation} in {history}")

    assert len(violations) == 0
    for client, count in counts.items():
        for outcome in client.expected_outcomes:
            assert count[outcome] > 0, (client.name, outcome)
        assert count["errors"] < count["reads"] / 4, client.name
        assert count["timeouts"] > 0 or not client.impatient_share, client.name
    for contest, count in contest_counts.items():
        for outcome in contest.successes:
            assert count[outcome] >= CONTEST_SUCCESSES_MIN, (contest.name, outcome)
        for outcome in ("lost races", "refused", "unknown"):
            assert count[outcome] > 0, (contest.name, outcome)
    for kind in ("states", "large states", "expiries"):
        assert any(watch.counts[kind] for watch in load.watches), kind
    for highest, address in product(slow_links, SLOW_ENDS):
        assert highest[address, "slow_links_full"] > 0, "no slow link was reported"
        assert highest[address, "staged_bytes"] >= min(LARGE.sizes_bytes), "no value was in pieces"
    for (node, resource), used in after.items():
        assert used <= before[node, resource] + GROWTH_MAX[resource], (node, resource)
    assert not any(task_failures)
    assert [line for line in logs.splitlines() if BAD_LOG.search(line)] == []
