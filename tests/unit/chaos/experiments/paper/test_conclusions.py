"""The calculations behind `dynamo chaos run paper`, and the conclusions drawn from them."""

from random import Random

import pytest

from chaos.experiments.paper import balance, durability, partitioning, repair, routing, versions
from chaos.experiments.paper.samples import Estimate, Sample, compare_ratio, estimate_latency
from chaos.report.paper.content import Conclusion

YES, NO, UNKNOWN = Conclusion.REPRODUCED, Conclusion.NOT_REPRODUCED, Conclusion.INCONCLUSIVE


def make_rounds(latency_ms, missed=0):
    return [
        Sample({"read": {1000 * latency_ms: 2000}, "write": {2000 * latency_ms: 2000}}, missed)
    ] * 5


def conclusions_of(report):
    return [one.conclusion for one in report.comparisons]


@pytest.mark.parametrize(
    ("fast", "slow", "expected"), [(9990, 10, 1), (9989, 11, 50), (9989, 10, None)]
)
def test_percentile_is_pooled_and_needs_ten_samples_beyond_it(fast, slow, expected):
    rounds = [Sample({"read": counts, "write": {}}) for counts in ({1000: fast}, {50_000: slow})]
    assert estimate_latency(rounds, "p99.9").overall == expected


@pytest.mark.parametrize(
    ("overall", "rounds", "expected"),
    [
        (2, [2, 2, 2, 2, 1], YES),
        (1.05, [1, 1, 1, 1, 2], NO),
        (2, [2, 2, 2, 1, 1], UNKNOWN),
        (9, [40, 1, 1, 1, 1], UNKNOWN),
        (2, [2, 2, 2, None, None], UNKNOWN),
        (2, [2, 2], UNKNOWN),
        (None, [2] * 5, UNKNOWN),
    ],
)
def test_ratio_is_conclusive_only_if_rounds_agree(overall, rounds, expected):
    comparison = compare_ratio("", "", Estimate(overall, rounds), Estimate(1, [1] * len(rounds)))
    assert comparison.conclusion is expected


def test_balance_measures_follow_the_papers_definitions():
    assert partitioning.efficiency_percent([1, 1, 4]) == 50
    assert partitioning.imbalance_percent([84, 86, 100, 114, 116]) == 40


def test_ring_walk_skips_repeated_nodes_and_wraps_around():
    assert partitioning.walk_ring([0, 0, 1, 2, 3]) == [
        {0, 1, 2},
        {0, 1, 2},
        {1, 2, 3},
        {2, 3, 0},
        {3, 0, 1},
    ]


def test_every_strategy_places_three_replicas_of_the_whole_ring():
    loads = partitioning.draw_strategy_loads(30, Random(1))
    assert [sum(one) for one in loads.values()] == pytest.approx([3, 3, 3])
    assert loads[partitioning.EQUAL_SHARES] == pytest.approx([0.1] * 30)
    assert loads[partitioning.RANDOM_TOKENS] == pytest.approx(
        loads[partitioning.RANDOM_RANGES], abs=1 / 240
    )


@pytest.mark.parametrize(
    ("buffered_ms", "serial", "expected"), [(1, 200, YES), (5, 200, NO), (1, 100, UNKNOWN)]
)
def test_buffering_must_take_effect(buffered_ms, serial, expected):
    samples = {
        "durable": {15: make_rounds(2), 30: make_rounds(3), 60: make_rounds(6)},
        "buffered": dict.fromkeys((15, 30, 60), make_rounds(buffered_ms)),
    }
    results = durability.Results(1000, samples, {"durable": [100], "buffered": [serial]})
    assert conclusions_of(durability.conclude(results)) == [YES, YES, NO, expected]


def test_latency_chart_shows_a_range_only_if_it_covers_every_round():
    short_round = Sample({"read": {9000: 1}, "write": {}})
    by_load = {
        15: make_rounds(2),
        30: make_rounds(3) + make_rounds(5),
        60: [*make_rounds(6), short_round],
    }
    samples = {"durable": by_load, "buffered": by_load}
    results = durability.Results(1000, samples, {"durable": [100], "buffered": [200]})
    panel = durability._make_panel(results, "read", "mean")
    assert panel.series["durable"][:2] == [2, 4]
    assert panel.ranges["durable"] == [(2, 2), (3, 5), None]


@pytest.mark.parametrize(("acknowledged", "expected"), [(10, YES), (20, UNKNOWN)])
def test_stored_bytes_must_account_for_the_writes(acknowledged, expected):
    efficiency = {
        partitioning.RANDOM_RANGES: 70,
        partitioning.RANDOM_TOKENS: 70,
        partitioning.EQUAL_SHARES: 90,
        partitioning.THIS_STORE: 99,
    }
    results = balance.Results(
        acknowledged,
        {8: [[3000, 0]] * 5, 64: [[1500, 1500]] * 5},
        {8: [0] * 5, 64: [0] * 5},
        {name: {256: [value] * 5} for name, value in efficiency.items()},
    )
    assert conclusions_of(balance.conclude(results)) == [expected, NO, YES, NO]


@pytest.mark.parametrize(
    ("unverified", "expected"), [([], [NO, UNKNOWN, NO]), (["fault"], [UNKNOWN] * 3)]
)
def test_divergence_is_compared_by_confidence_interval(unverified, expected):
    reads = {
        fault: {1: {1: 1000 - divergent, 2: divergent}, 2: {1: 900, 4: 100}}
        for fault, divergent in (("healthy", 0), ("crash", 90), ("partition", 300))
    }
    assert conclusions_of(versions.conclude(versions.Results(1, reads, [], unverified))) == expected


@pytest.mark.parametrize(
    ("one", "two", "expected"), [(0, 1, YES), (0, 10, UNKNOWN), (0, 50, NO), (50, 50, NO)]
)
def test_single_writer_is_no_evidence_that_divergence_is_rare(one, two, expected):
    by_writers = {1: {1: 1000, 2: one}, 2: {1: 1000, 2: two}}
    reads = dict.fromkeys(("healthy", "crash", "partition"), by_writers)
    assert conclusions_of(versions.conclude(versions.Results(1, reads, [], [])))[0] is expected


@pytest.mark.parametrize(
    ("direct_ms", "forwarded", "missed", "expected"),
    [(1, 0, 0, YES), (2, 0, 0, NO), (1, 4000, 0, UNKNOWN), (1, 0, 10, UNKNOWN)],
)
def test_direct_requests_must_succeed_without_forwarding(direct_ms, forwarded, missed, expected):
    results = routing.Results(
        500,
        {routing.ANY_NODE: make_rounds(2), routing.DIRECT: make_rounds(direct_ms, missed)},
        {routing.ANY_NODE: 4000, routing.DIRECT: forwarded},
    )
    assert conclusions_of(routing.conclude(results)) == [expected] * 4


@pytest.mark.parametrize(
    ("throttled", "expected"),
    [
        ((2, 100, 100), [YES, YES]),
        ((9, 100, 100), [YES, NO]),
        ((2, 900, 900), [YES, UNKNOWN]),
        ((2, 100, 0), [YES, UNKNOWN]),
        ((2, 0, 100), [UNKNOWN, UNKNOWN]),
    ],
)
def test_repair_must_run_and_be_throttled(throttled, expected):
    variants = {"no repair": (1, 0, 0), "throttled": throttled, "unthrottled": (9, 1000, 0)}
    slices = {
        name: [[repair.Slice(sample, 1.0, keys, units)] for sample in make_rounds(latency_ms)]
        for name, (latency_ms, keys, units) in variants.items()
    }
    assert conclusions_of(repair.conclude(repair.Results(500, 10_000, slices))) == expected


def test_repair_rate_that_was_not_measured_is_not_reported_as_zero():
    measured = [[repair.Slice(sample, 1.0, 1000, 0)] for sample in make_rounds(1)]
    slices = {"no repair": measured, "throttled": measured, "unthrottled": [[] for _ in measured]}
    checks = repair.conclude(repair.Results(500, 10_000, slices)).checks
    assert not checks[0].passed
    assert not any("and 0 when not" in check.evidence for check in checks)
