"""Counting of lost jobs, and the losses that the queue rule allows."""

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Action
from chaos.checkers.rules import jobs
from tests.unit.chaos.checkers.histories import FAIL, INFO, OK, HistoryBuilder


@pytest.mark.parametrize(
    ("pops", "lost", "run_twice", "verdict"),
    [
        (["a", "b", ""], 0, 0, LabVerdict.PASS),
        (["a", "b", "c", ""], 0, 0, LabVerdict.PASS),
        pytest.param(
            ["a", "b", "a", ""], 0, 1, LabVerdict.FAIL, marks=pytest.mark.violates("jobs.RULE")
        ),
        (["a", INFO, ""], 1, 0, LabVerdict.PASS),
        (["a", FAIL, ""], 1, 0, LabVerdict.FAIL),
        ([INFO, ""], 2, 0, LabVerdict.FAIL),
        (["a"], 1, 0, LabVerdict.INVALID),
    ],
)
def test_each_indeterminate_pop_allows_one_lost_job(pops, lost, run_twice, verdict):
    history = HistoryBuilder()
    sent = [
        replace(history.add(Action.PUT, outcome=outcome), written=job)
        for job, outcome in (("a", OK), ("b", OK), ("c", INFO))
    ]
    for pop in pops:
        ended = {"outcome": pop} if pop in (INFO, FAIL) else {"shown": tuple(pop)}
        sent.append(replace(history.add(Action.DELETE), **ended))
    history.operations = [replace(one, workload=jobs.QUEUE) for one in sent]
    counts = jobs.count_jobs(history.trial())
    assert (counts.pushed, counts.lost, counts.run_twice) == (2, lost, run_twice)
    assert jobs.check(history.trial(), counts, is_promised=True).verdict is verdict
