"""Every finding and check of every section can pass, can fail, and does not pass without data.

The sections come from `SECTIONS`, and the findings from their reports, so new ones are included.
"""

import pytest

from chaos.experiments.paper import balance, durability, partitioning, repair, routing, versions
from chaos.experiments.paper.run import SECTIONS
from chaos.experiments.paper.samples import Sample
from chaos.report.paper.content import Conclusion

ROUNDS = 5
NO_REQUESTS = [Sample({"read": {}, "write": {}})] * ROUNDS


def make_rounds(read_ms, write_ms, outliers=0, missed=0):
    """Each outlier takes 100 times as long as the other requests."""
    latencies_us = {
        kind: {1000 * ms: 2000} | ({100_000 * ms: outliers} if outliers else {})
        for kind, ms in (("read", read_ms), ("write", write_ms))
    }
    return [Sample(latencies_us, missed)] * ROUNDS


FAST, SLOW, FAILING = make_rounds(1, 1), make_rounds(4, 8, outliers=5), make_rounds(1, 1, missed=99)


def make_durability(baseline, durable, serial_writes=100):
    samples = {
        durability.DURABLE: {15: baseline, 30: durable, 60: durable},
        durability.BUFFERED: dict.fromkeys((15, 30, 60), baseline),
    }
    serial = {durability.DURABLE: [serial_writes], durability.BUFFERED: [200]}
    return durability.Results(1000, samples, serial)


def make_balance(few_keys, efficiencies, acknowledged=10, rounds=ROUNDS):
    names = partitioning.RANDOM_RANGES, partitioning.RANDOM_TOKENS, partitioning.EQUAL_SHARES
    by_name = {**dict(zip(names, efficiencies, strict=True)), partitioning.THIS_STORE: 99}
    return balance.Results(
        acknowledged,
        {8: [few_keys] * ROUNDS, 64: [[1500, 1500]] * ROUNDS},
        {8: [partitioning.imbalance_percent(few_keys)] * rounds, 64: [0] * rounds},
        {name: {256: [value] * rounds} for name, value in by_name.items()},
    )


def make_versions(two_writers, eight_writers, with_fault, unverified=()):
    reads = {
        versions.HEALTHY: {1: {1: 1000}, 2: two_writers, 8: eight_writers},
        versions.CRASH: {1: with_fault},
        versions.PARTITION: {1: with_fault},
    }
    return versions.Results(1, reads, [], [*unverified])


def make_routing(any_node, direct, forwarded=4000):
    samples = {routing.ANY_NODE: any_node, routing.DIRECT: direct}
    return routing.Results(500, samples, {routing.ANY_NODE: forwarded, routing.DIRECT: 0})


def make_repair(baseline, unthrottled, throttled_keys=100):
    variants = {
        repair.NO_REPAIR: (baseline, 0, 0),
        repair.THROTTLED: (baseline, throttled_keys, 100),
        repair.UNTHROTTLED: (unthrottled, 1000, 0),
    }
    slices = {
        name: [[repair.Slice(sample, 1.0, keys, units)] for sample in samples]
        for name, (samples, keys, units) in variants.items()
    }
    return repair.Results(500, 10_000, slices)


INPUTS = {
    "6.1": {
        "agrees": make_durability(FAST, SLOW),
        "disagrees": make_durability(FAST, FAST),
        "invalid": make_durability(FAILING, FAILING, serial_writes=200),
        "empty": make_durability(NO_REQUESTS, NO_REQUESTS, serial_writes=0),
    },
    "6.2": {
        "agrees": make_balance([3000, 0], (70, 60, 90)),
        "disagrees": make_balance([1500, 1500], (70, 90, 60)),
        "invalid": make_balance([3000, 0], (70, 60, 90), acknowledged=20, rounds=1),
        "empty": make_balance([0, 0], (70, 60, 90), acknowledged=5, rounds=0),
    },
    "6.3": {
        "agrees": make_versions({1: 1000}, {2: 1000}, {1: 1000}),
        "disagrees": make_versions({2: 1000}, {1: 1000}, {2: 1000}),
        "invalid": make_versions({1: 1000}, {2: 1000}, {1: 1000}, unverified=["a fault"]),
        "empty": make_versions({}, {}, {}),
    },
    "6.4": {
        "agrees": make_routing(SLOW, FAST),
        "disagrees": make_routing(FAST, FAST),
        "invalid": make_routing(SLOW, FAILING, forwarded=0),
        "empty": make_routing(NO_REQUESTS, NO_REQUESTS),
    },
    "6.5": {
        "agrees": make_repair(FAST, SLOW),
        "disagrees": make_repair(FAST, FAST),
        "invalid": make_repair(FAILING, SLOW, throttled_keys=0),
        "empty": make_repair(NO_REQUESTS, NO_REQUESTS, throttled_keys=0),
    },
}


@pytest.mark.parametrize("number", SECTIONS)
@pytest.mark.parametrize(
    ("case", "conclusion", "checks_pass"),
    [
        ("agrees", Conclusion.REPRODUCED, True),
        ("disagrees", Conclusion.NOT_REPRODUCED, True),
        ("invalid", Conclusion.INCONCLUSIVE, False),
        ("empty", Conclusion.INCONCLUSIVE, False),
    ],
)
def test_data_decides_every_finding_and_check(number, case, conclusion, checks_pass):
    report = SECTIONS[number].conclude(INPUTS[number][case])
    assert {one.conclusion for one in report.comparisons} == {conclusion}, report.comparisons
    assert {one.passed for one in report.checks} == {checks_pass}, report.checks
