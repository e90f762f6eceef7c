"""Which runs a search makes and what it says of them, with a model in place of the nodes."""

from dataclasses import replace
from itertools import count

import pytest

from chaos.simulation.requests import SeenRequest
from chaos.testing.runs.cases import (
    CallerFault,
    FaultCase,
    FaultInterval,
    RunOutcome,
    RunResult,
    parse_replay,
)
from chaos.testing.search.placements import SEARCHED_KINDS, FaultPlanner
from chaos.testing.search.report import format_coverage
from chaos.testing.search.search import Search
from chaos.testing.search.settings import POSSIBLE_KINDS, SearchSettings

NODES = SearchSettings().node_names
BASELINE = FaultCase(0)


def make_run(texts, case=BASELINE, *, fails=False, **fields):
    """`texts` are such as "n1 PUT cart". Every fault of the case lasts throughout."""
    work = [
        SeenRequest(
            **{"sent_s": at, "primaries": ("n1", "n2", "n3"), "is_answered": True} | fields,
            node=node,
            text=f"{verb} {key}",
            key=key,
            is_write=verb == "PUT",
        )
        for at, (node, verb, key) in enumerate(map(str.split, texts))
    ]
    return RunResult(
        case=case,
        requests=work,
        work=work,
        work_intervals_s=[(0, 1)],
        spans=[
            FaultInterval(one.fault, 0, placed=one)
            for one in case.faults
            if one.at_request <= len(work)
        ],
        digest="ab",
        outcome=RunOutcome(AssertionError(), ("AssertionError",)) if fails else RunOutcome(),
    )


def singles(texts, kinds=SEARCHED_KINDS, nodes=NODES, **fields):
    return FaultPlanner(nodes, kinds).list_single_faults(make_run(texts, **fields))


@pytest.mark.parametrize("kind", [*POSSIBLE_KINDS, CallerFault.KILL.kind])
@pytest.mark.parametrize("nodes", [NODES[:4], NODES])
def test_each_fault_kind_is_tried_at_each_request_and_can_be_replayed(kind, nodes):
    placements = singles(["n1 GET a", "n1 PUT a", "n4 GET a"], [kind], nodes)
    assert {each[0].fault.kind for each in placements} == {kind}
    assert {each[0].at_request for each in placements} >= {1, 2, 3}
    for each in placements:
        assert parse_replay(str(FaultCase(0, each)), nodes)[0].faults == each


def test_partitions_are_derived_from_primaries_and_next_reader():
    splits = [each[0] for each in singles(["n4 PUT a", "n2 GET a"], ["split"])]
    sides = {one.fault.groups[0] for one in splits if one.at_request == 1}
    assert sides == {("n1", "n4"), ("n4", "n5"), ("n4",), ("n2", "n5")}
    assert any(one.at_request == 0 for one in splits)


def test_equivalent_fault_placements_are_omitted():
    assert "lose-replies" not in {each[0].fault.kind for each in singles(["n1 GET a"])}
    assert singles(["n1 PUT a"] * 5, sent_s=0) == singles(["n1 PUT a"])


def test_pause_outlasts_lock_ttl():
    [[pause]] = singles(["n1 PUT lock"], ["pause-caller"], lease_s=30)
    assert pause.lasts_s > 30


def test_distinct_requests_are_tried_before_repeated_ones():
    loop = [f"n1 PUT item{number}" for number in range(50)]
    first = singles([*loop, "n1 PUT total"])[:25]
    assert {each[0].at_request for each in first} == {0, 1, 51}


def search(model, **settings):
    """Each run takes one second."""
    seconds = count()
    found = Search(lambda case, _: model(case), SearchSettings(**settings), lambda: next(seconds))
    return found, found.find_failure()


def test_faults_are_also_tried_at_requests_caused_by_earlier_fault():
    def model(case):
        faults = [str(one.fault) for one in case.faults]
        texts = ["n1 PUT a", "n2 PUT a"] if "kill n1" in faults else ["n1 PUT a"]
        return make_run(texts, case, fails={"kill n1", "kill n2"} <= {*faults})

    _, failed = search(model, pairs=0, seeds=0)
    assert str(failed.case).endswith("kill n2 at 2 for 5s")


def two_callers(case):
    """Each caller reads and writes six keys. The second runs while the first is paused."""
    texts = [f"{verb} {key}" for key in "abcdef" for verb in ("GET", "PUT")]
    first, second = ([f"{node} {text}" for text in texts] for node in ("n1", "n3"))
    pauses = [one for one in case.faults if one.fault is CallerFault.PAUSE]
    at = pauses[0].at_request if pauses else len(first)
    texts = first[:at] + second + first[at:]
    is_race = [texts[one.at_request - 1] for one in pauses] == ["n1 PUT e", "n3 PUT f"]
    run = make_run(texts, case, fails=is_race and pauses[1].lasts_s > pauses[0].lasts_s)
    work = [replace(one, connection=int(one.node[1])) for one in run.work]
    return replace(run, requests=work, work=work)


def test_search_finds_a_race_that_needs_two_context_switches():
    done, failed = search(two_callers, budget_s=9999, seeds=0, faults=["pause-caller", "kill"])
    assert str(failed.case) == "0: pause-caller at 10 for 15s; pause-caller at 22 for 20s"
    assert not done.coverage.pairs.done


def test_interleavings_are_reported_and_do_not_displace_fault_pairs():
    done, _ = search(two_callers, budget_s=9999, seeds=0, pairs=3, faults=["pause-caller"])
    assert done.coverage.interleavings.done == done.coverage.pairs.done == 3
    assert " caller interleavings, 3 of " in format_coverage(done.coverage, 9999)


def test_passing_search_reports_coverage():
    cases = []
    done, failed = search(
        lambda case: cases.append(case) or make_run(["n1 PUT a"] * 2, case), budget_s=999
    )
    text, coverage = format_coverage(done.coverage, 999), done.coverage
    assert failed is None
    assert (
        len({*cases}) == len(cases) == 1 + coverage.singles.done + 40 + 20 + coverage.seeds.missed
    )
    assert text.startswith("every single fault at each of 2 requests")
    assert text.endswith(f"40 of {coverage.pairs.planned} pairs, and 20 seeds passed.")


def test_exhausted_budget_reports_skipped_runs():
    done, _ = search(lambda case: make_run(["n1 PUT a"] * 100, case), budget_s=30)
    text = format_coverage(done.coverage, 30)
    assert done.coverage.runs == 30
    planned, reached = done.coverage.singles.planned, len(done.coverage.reached)
    assert 10 < reached < 30
    assert f"29 of {planned:,} single faults at {reached} of 100 requests" in text
    assert "0 of 20 seeds" in text
    assert "cut the search short" in text


def test_explicit_seeds_ignore_budget():
    done, _ = search(lambda case: make_run(["n1 PUT a"] * 9, case), budget_s=1, seeds=50)
    assert done.coverage.seeds.done == 50


def test_coverage_excludes_faults_that_never_started():
    def model(case):
        return make_run(["n1 PUT a"] * (1 if case.faults else 2), case)

    done, _ = search(model, budget_s=999, seeds=0)
    text = format_coverage(done.coverage, 999)
    assert "every single fault" not in text
    assert "at 1 of 2 requests" in text
