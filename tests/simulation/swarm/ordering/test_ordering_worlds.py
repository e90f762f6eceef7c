"""Commands are linearizable under faults, and the checker detects a store that merges."""

from dataclasses import replace

import pytest

from tests.planted import ordering_bugs
from tests.planted.ordering_bugs import group_is_repeated, pipeline_runs_backwards, updates_merge
from tests.search import SEARCH
from tests.simulation.swarm.ordering.keys import LINEARIZABLE_READS, PLAIN_READS
from tests.simulation.swarm.ordering.messages import MessageFaults
from tests.simulation.swarm.ordering.plans import EVENTS, PASTS, OrderingPlan
from tests.simulation.swarm.ordering.trial import run_plan
from tests.simulation.swarm.runner import ORDER, Campaign

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

BUSY = OrderingPlan(pause_s=0.005)
HOSTILE = replace(BUSY, faults=MessageFaults(stranded=0.2, lost=0.1, slow=0.1, unforwarded=0.5))
GROUPED = replace(HOSTILE, grouped=0.3)

WORLDS = {
    **{f"event {event}": replace(HOSTILE, events=[event] * 3) for event in EVENTS},
    **{f"past {past}": replace(HOSTILE, past=past) for past in PASTS},
    "tombstones_collected": replace(HOSTILE, mixes=["set nx getdel del"], collects=1.0),
    "sequences judged": replace(HOSTILE, nodes=4, sequences=4, events=["restart", "cut"]),
    "updates_grouped": GROUPED,
    "updates_pipelined": replace(GROUPED, events=["restart", "cut"]),
}
"""By what must have happened in them."""

BROKEN_BY_MERGING = {
    "linearizable": replace(BUSY, mixes=["incr"], faults=MessageFaults(unforwarded=1.0)),
    "certain": replace(BUSY, mixes=["set getdel"]),
    "one link": replace(BUSY, mixes=["add"], has_cut_link=True),
}

SEEDS_MAX = 20


@pytest.mark.parametrize("name", WORLDS)
def test_commands_are_linearizable_under_faults(name):
    result = run_plan(0, WORLDS[name])
    assert not result.violations, "\n".join([result.trace, *map(str, result.violations)])
    assert result.seen[name]
    assert not result.seen["ordering histories without a verdict"]


@pytest.mark.parametrize("rule", BROKEN_BY_MERGING)
def test_ordering_invariant_is_violated_if_updates_merge(rule):
    plan = replace(BROKEN_BY_MERGING[rule], databases=[PLAIN_READS])
    for seed in range(SEEDS_MAX):
        assert not run_plan(seed, plan).violations
        with updates_merge():
            if any(one.rule == rule for one in run_plan(seed, plan).violations):
                return
    pytest.fail(f"no world of {SEEDS_MAX} breaks the rule {rule!r}")


@pytest.mark.parametrize("bug", [group_is_repeated, pipeline_runs_backwards])
def test_planted_group_bug_is_detected(bug):
    plan = replace(GROUPED, mixes=["incr"])
    for seed in range(SEEDS_MAX):
        with bug():
            if any(one.rule == "linearizable" for one in run_plan(seed, plan).violations):
                break
    else:
        pytest.fail(f"no world of {SEEDS_MAX} shows it")
    assert not run_plan(seed, plan).violations


@pytest.mark.parametrize(
    ("bug", "rule"),
    [
        (ordering_bugs.writes_run_side_by_side, "in order"),
        (ordering_bugs.set_run_is_not_atomic, "in order"),
        (ordering_bugs.multi_writes_several_keys, "atomic"),
        (ordering_bugs.linearizable_reads_are_plain, "linearizable"),
    ],
    ids=lambda value: getattr(value, "__name__", value),
)
def test_default_guarantee_is_violated_with_planted_bug(bug, rule):
    plan = replace(HOSTILE, mixes=["incr get get get"], databases=[LINEARIZABLE_READS])
    plan = (
        replace(plan, commands=14, repairs=False)
        if rule == "linearizable"
        else replace(plan, sequences=4)
    )
    for seed in range(SEEDS_MAX):
        with bug():
            if any(one.rule == rule for one in run_plan(seed, plan).violations):
                break
    else:
        pytest.fail(f"no world of {SEEDS_MAX} shows it")
    assert not run_plan(seed, plan).violations


@pytest.mark.thorough
@pytest.mark.timeout(1200)
def test_invariants_hold_for_fresh_seeds():
    campaign = Campaign(first_seed=SEARCH.seed, only=ORDER)
    campaign.run(120.0, trace=True)
    assert not campaign.failures, "\n\n".join(campaign.failures)
