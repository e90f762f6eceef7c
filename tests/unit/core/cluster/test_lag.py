from itertools import groupby

import pytest

from dynamo.core.cluster.lag import CHECK_INTERVAL_S, LagDetector

QUICK = [0.01, 0.01]


def verdicts(checks, *, is_needed=False):
    detector = LagDetector()
    for at, (delay_s, peers_s) in enumerate(checks):
        detector.check(delay_s, peers_s, at * CHECK_INTERVAL_S, is_needed=is_needed)
        yield detector.is_lagging


@pytest.mark.parametrize(
    ("delay_s", "peers_s", "lags"),
    [
        (0.6, QUICK, True),
        (0.4, QUICK, False),
        (3, [1, 1], False),
        (5, [1, 1], True),
        (3, [3, 0.01, *QUICK], True),
        (3, [3, 3, *QUICK], False),
        (3, [None, 0.01], False),
        (3, [0.01], True),
        (3, [3], False),
        (3, [None], False),
        (3, [], False),
    ],
)
def test_node_lags_only_if_far_slower_than_median(delay_s, peers_s, lags):
    assert [*verdicts([(delay_s, peers_s)] * 3)] == [False, False, lags]


def test_intermittent_delays_do_not_mark_node_as_lagging():
    assert not any(verdicts([(9, QUICK), (9, QUICK), (0, QUICK)] * 9))


@pytest.mark.parametrize(
    "then",
    [
        [(0.1, QUICK)],
        [(0.4, QUICK)],
        [(0.6, QUICK)],
        [(1, [1, 1])],
        [(3, [1, 1])],
        [(5, [1, 1])],
        [(1, [None] * 2)],
        [(9, QUICK), (9, QUICK), (0, QUICK)],
    ],
)
def test_lagging_starts_and_ends_at_the_same_threshold(then):
    assert [*verdicts([(1, QUICK)] * 3 + then * 20)][-1] is [*verdicts(then * 20)][-1]


@pytest.mark.parametrize(
    ("is_needed", "probations_s"), [(False, [5, 10, 20, 40, 80, 160, 160, 5]), (True, [5] * 8)]
)
def test_probation_doubles_each_time_node_lags_again_unless_most_nodes_lag(is_needed, probations_s):
    well = [(0, QUICK)] * 400
    bout = [(1, QUICK)] * 3 + well
    runs = groupby(verdicts(bout * 7 + well * 3 + bout, is_needed=is_needed))
    assert [len([*run]) * CHECK_INTERVAL_S for lags, run in runs if lags] == probations_s
