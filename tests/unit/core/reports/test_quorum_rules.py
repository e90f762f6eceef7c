"""The health report predicts which requests fail, now and after the next failure."""

from dataclasses import replace

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.core.cluster.placement import PlacementMember, QuorumUnit, first_placement
from dynamo.core.cluster.ring import Ring
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally, Tally
from dynamo.core.rebalancing.transitions import founding_placement
from dynamo.core.reports.health_summary import HealthSummary
from dynamo.core.reports.partitions import partitions_per_replica_set
from dynamo.core.reports.quorum_rules import QuorumOutlook, count_served_partitions
from dynamo.core.reports.verdict import judge_health
from tests.unit.core.reports.situations import needing, replicas_of, situation

USUAL = {needing(3, 2): ["type default"]}


def test_one_of_three_nodes_down_is_urgent():
    verdict = judge_health(situation(3, down=["n3"]))
    assert (verdict.tone, verdict.presses, verdict.can_wait[:2]) == ("warn", True, "No")
    assert "all reads and writes" in verdict.next_failure


def test_one_of_four_nodes_down_is_not_urgent():
    verdict = judge_health(situation(4, down=["n3"]))
    assert (verdict.presses, "still meet" in verdict.next_failure) == (False, True)


def test_unsatisfiable_quorums_are_predicted():
    quorums = USUAL | {needing(3, 3, 3): ["type strict"]}
    verdict = judge_health(situation(4, down=["n3"], quorums=quorums))
    assert verdict.tone == "bad"
    assert "some reads and writes" in verdict.clients
    assert "strict" in verdict.clients
    working, _, failing = verdict.clients.partition("but")
    assert ("type default" in working, "type default" in failing) == (True, False)


def test_rebuilding_node_counts_for_writes_but_not_reads():
    now = QuorumOutlook(HealthSummary(situation(3, down=["n3"], n2={"refills": True}))).now
    assert ("all reads" in now, "writes" in now) == (True, False)


def test_full_node_counts_for_reads_but_not_writes():
    now = QuorumOutlook(HealthSummary(situation(3, down=["n3"], n2={"room_bytes": 0}))).now
    assert ("all writes" in now, "reads" in now) == (True, False)


def test_one_way_isolated_node_is_reported():
    assert "at n2" in judge_health(situation(3, n2={"unreached": ["n1", "n3"]})).clients


def failing(names, down, rebuilding, quorums):
    """By the real tallies: for reads and for writes, whether each partition fails."""
    found = {"reads": [], "writes": []}
    for primaries in replicas_of(names, quorums.read.n)[: len(names)]:
        live = [node for node in primaries if node not in down]
        spare = [node for node in names if node not in {*down, *primaries}]
        asked = live + spare[: (len(primaries) - len(live)) * quorums.read.sloppy]
        slots = [(node, None if node in live else f"down-{node}") for node in asked]
        read, write = (
            ReadTally(quorums.read, slots, machines_max=0),
            Tally(quorums.write, slots, machines_max=0),
        )
        for node in asked:
            answer = read.record_failure if node in rebuilding else read.record_success
            answer(node) if node in live else read.record_not_found(node)
            write.record_success(node)
        found["reads"].append(read.verdict is not QuorumVerdict.MET)
        found["writes"].append(write.verdict is not QuorumVerdict.MET)
    return found


@given(data=st.data(), count=st.integers(1, 6), n=st.integers(1, 4), sloppy=st.booleans())
def test_predicted_quorum_failures_match_request_outcomes(data, count, n, sloppy):
    names = [f"n{i + 1}" for i in range(count)]
    down = data.draw(st.sets(st.sampled_from(names))) - {"n1"}
    rebuilding = data.draw(st.sets(st.sampled_from(names), max_size=2))
    quorums = needing(n, data.draw(st.integers(1, n)), data.draw(st.integers(0, n)), sloppy=sloppy)
    local_health = {node: {"refills": True} for node in rebuilding}
    now = situation(count, down=sorted(down), ns=(n,), quorums={quorums: ["t"]}, **local_health)
    outlook = QuorumOutlook(HealthSummary(now))
    present = failing(names, down, rebuilding, quorums)
    futures = [failing(names, down | {node}, rebuilding, quorums) for node in {*names} - down]
    for prediction, cases in ((outlook.now, [present]), (outlook.after_a_failure, futures)):
        for kind in ("reads", "writes"):
            fails = [fails for case in cases for fails in case[kind]]
            assert (kind in prediction) == any(fails)
            assert all(fails) or not (kind in prediction and prediction.startswith("all"))


def on_machines(count, machines):
    return {f"n{i + 1}": f"m{i % machines + 1}" for i in range(count)}


def test_failures_are_reported_per_machine():
    verdict = judge_health(situation(6, machines=on_machines(6, 3), down=["n3", "n6"]))
    assert "machine m3" in verdict.sentence
    assert "machine" in verdict.next_failure


def test_three_replicas_on_one_machine_cause_warning():
    verdict = judge_health(situation(4, machines=on_machines(4, 1)))
    assert verdict.tone == "warn"
    assert "all reads and writes" in verdict.next_failure
    assert "no live replica" in verdict.next_failure


def failing_on_machines(machines, down, quorums):
    """The same by the real preference lists and tallies."""
    replicas = replicas_of([*machines], quorums.read.n)[:8]
    ring = Ring(
        8,
        first_placement(
            {node: PlacementMember(machine=name) for node, name in machines.items()}, replicas
        ),
    )
    found = {"reads": [], "writes": []}
    for partition in range(8):
        preference = ring.preference_list(partition, quorums.read.n)
        slots = preference.sloppy_slots_among(machines.keys() - down)
        slots = [slot for slot in slots if quorums.read.sloppy or not slot.stands_in_for]
        read = ReadTally(quorums.read, slots, (), preference.machines, machines_max=0)
        write = Tally(quorums.write, slots, (), preference.machines, machines_max=0)
        for kind, tally in ("reads", read), ("writes", write):
            for node, _ in slots:
                tally.record_success(node)
            found[kind].append(tally.verdict is not QuorumVerdict.MET)
    return found


@given(data=st.data(), count=st.integers(1, 8), n=st.integers(1, 4), sloppy=st.booleans())
def test_predicted_quorum_failures_match_request_outcomes_on_shared_machines(
    data, count, n, sloppy
):
    machines = {f"n{i + 1}": data.draw(st.sampled_from("abcd")) for i in range(count)}
    down = data.draw(st.sets(st.sampled_from([*machines]), max_size=3)) - {"n1"}
    nodes, confirms = data.draw(st.integers(1, n)), data.draw(st.integers(0, n))
    quorums = needing(n, nodes, sloppy=sloppy, machines=confirms)
    now = situation(count, machines=machines, down=sorted(down), ns=(n,), quorums={quorums: ["t"]})
    outlook = QuorumOutlook(HealthSummary(now))
    mates = [{n for n in machines if machines[n] == machines[up]} for up in machines.keys() - down]
    for prediction, losses in ((outlook.now, [set()]), (outlook.after_a_failure, mates)):
        cases = [failing_on_machines(machines, down | lost, quorums) for lost in losses]
        for kind in ("reads", "writes"):
            fails = [fails for case in cases for fails in case[kind]]
            assert (kind in prediction) == any(fails)
            assert all(fails) or not (kind in prediction and prediction.startswith("all"))


def count_writable_partitions(ring, quorum, up):
    verdicts = []
    for partition in range(ring.partitions):
        preference = ring.preference_list(partition, quorum.n)
        slots = preference.sloppy_slots_among(up)
        slots = [slot for slot in slots if quorum.sloppy or not slot.stands_in_for]
        verdicts.append(preference.new_tally(quorum, slots).verdict)
    return verdicts.count(QuorumVerdict.PENDING)


@given(
    layout=st.text("abcde", min_size=4, max_size=10),
    stopped=st.sets(st.integers(2, 10)),
    n=st.integers(1, 4),
    counts=st.tuples(st.integers(1, 4), st.integers(0, 2), st.integers(0, 2)),
    sloppy=st.booleans(),
)
@example(layout="aabbcc", stopped={3, 4, 5, 6}, n=3, counts=(2, 0, 0), sloppy=True)
@example(layout="aabbccdd", stopped={2, 4, 5, 6, 7, 8}, n=3, counts=(2, 0, 0), sloppy=True)
def test_predictions_match_requests_if_quorums_count_machines(layout, stopped, n, counts, sloppy):
    machines = {f"n{number}": machine for number, machine in enumerate(layout, 1)}
    members = {node: PlacementMember(machine=machine) for node, machine in machines.items()}
    placement = founding_placement(members, 8, {b"type": n}, born_ms=1)
    ring = Ring(8, replace(placement, quorum_unit=QuorumUnit.MACHINE))
    up = frozenset(machines) - {f"n{number}" for number in stopped}
    w, pw, confirms = (min(count, n) for count in counts)
    quorums = needing(n, w, pw, sloppy=sloppy, machines=confirms)
    writable = count_writable_partitions(ring, quorums.write, up)
    assert count_served_partitions(ring, None, quorums, up) == writable

    now = msgspec.structs.replace(
        situation(len(layout), machines=machines, down=sorted(machines.keys() - up), ns=(n,)),
        quorums={quorums: ["t"]},
        replica_sets={n: partitions_per_replica_set(ring, n, None)},
        quorum_machines_max=ring.units.machines_max,
    )
    outlook = QuorumOutlook(HealthSummary(now))
    assert bool(outlook.now) == (writable < 8)
    assert outlook.now.startswith("all") == (writable == 0)
    survivors = [{node for node in up if machines[node] != lost} for lost in set(layout)]
    fewest = min(count_writable_partitions(ring, quorums.write, nodes) for nodes in survivors)
    assert bool(outlook.after_a_failure) == (fewest < 8)
