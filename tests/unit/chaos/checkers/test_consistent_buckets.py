"""A key in a consistent bucket must behave as a compare-and-set register."""

import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import CONSISTENT
from chaos.checkers.recordings.recording import (
    Action,
    Operation,
    RequestOutcome,
    Trial,
    TrialMetadata,
)
from chaos.checkers.rules import consistent_buckets

OUTCOMES = {204: RequestOutcome.OK, 412: RequestOutcome.FAIL, 503: RequestOutcome.INFO}


def get(at_s, *shown):
    return {"action": Action.GET, "at_s": at_s, "shown": shown, "outcome": RequestOutcome.OK}


def put(at_s, value, based_on=None, status=204, action=Action.PUT):
    fields = {"written": value, "based_on": based_on, "status": status}
    return {"action": action, "at_s": at_s, "outcome": OUTCOMES[status], **fields}


DELETED = put(4, "gone", 1, action=Action.DELETE)


def verdict_of(*requests):
    """Request 0 creates "a", and request 1 reads it. Each takes a second."""
    where = dict.fromkeys(("workload", "client", "side", "node", "bucket", "key"), "x")
    operations = [
        Operation(
            index=index,
            mode=CONSISTENT.name,
            intended_s=one["at_s"],
            invoked_s=one["at_s"],
            returned_s=one["at_s"] + 1,
            **where,
            **{name: value for name, value in one.items() if name != "at_s"},
        )
        for index, one in enumerate([put(0, "a"), get(2, "a"), *requests])
    ]
    head = TrialMetadata(name="t", title="t", duration_s=20, nodes=("n1",), modes=(CONSISTENT,))
    return consistent_buckets.check(Trial(head=head, operations=tuple(operations))).verdict


@pytest.mark.parametrize(
    "requests",
    [
        [put(4, "b", 1), put(4, "c", 1, 412), get(6, "b")],
        [put(4, "b", 1, 503), put(6, "c", 1, 412), get(8, "b")],
        [put(4, "b", 1, 503), put(6, "c", 1), get(8, "c")],
        [put(4, "gone", 1, action=Action.DELETE), put(6, "b"), get(8, "b")],
    ],
)
def test_one_successful_compare_and_set_per_value_passes(requests):
    assert verdict_of(*requests) is LabVerdict.PASS


@pytest.mark.parametrize(
    "requests",
    [
        pytest.param([put(4, "b", 1), put(4, "c", 1)], id="two winners"),
        pytest.param([put(4, "b", 1, 503), put(4, "c", 1), get(4.5, "b")], id="an unknown winner"),
        pytest.param([put(4, "b", 1), get(6, "a")], id="a stale read"),
        pytest.param([put(4, "b")], id="a creation of what exists"),
        pytest.param([put(4, "b", 1, 412), put(6, "c", 1)], id="a needless refusal"),
        pytest.param([DELETED, put(6, "b"), put(6, "c"), get(8, "c")], id="two creations"),
        pytest.param([DELETED, put(6, "b", status=412)], id="a creation without a winner"),
        pytest.param([put(4, "b", status=503), get(6, "b")], id="an unknown second creation"),
        pytest.param([put(4, "b", 1), get(4, "a", "b")], id="siblings"),
    ],
)
@pytest.mark.violates("consistent_buckets.RULE")
def test_incorrect_compare_and_set_result_fails(requests):
    assert verdict_of(*requests) is LabVerdict.FAIL
