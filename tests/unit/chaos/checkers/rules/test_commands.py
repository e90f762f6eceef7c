"""The search for a valid order of Redis commands, compared with brute force."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.commands import INCREMENTS, STRIDE, RedisCommand
from chaos.checkers.recordings.recording import Action, RequestOutcome
from chaos.checkers.rules import commands
from chaos.checkers.rules.standard import check_standard_rules
from chaos.workloads.redis_clients import LINEARIZABLE
from tests.unit.chaos.checkers.histories import HistoryBuilder


def applied(one, held):
    """What Redis answers, and holds afterwards."""
    if one.note in INCREMENTS:
        return (str(held + 1),), held + 1
    written = int(one.written)
    after = {
        RedisCommand.GET: held,
        RedisCommand.GETDEL: 0,
        RedisCommand.SET_NX: held or written,
    }.get(one.note, written)
    return None if one.note == RedisCommand.SET else (str(held),) if held else (), after


def has_order(left, held=0):
    due_s = [one.returned_s for one in left if one.outcome is RequestOutcome.OK]
    return not due_s or any(
        has_order([other for other in left if other is not one], after)
        for one in left
        if one.invoked_s <= min(due_s)
        for shown, after in [applied(one, held)]
        if one.outcome is RequestOutcome.INFO or shown == one.shown
    )


def drawn(rng, length, *, forgets=0.0, verbs=tuple(RedisCommand), unknown=0.35, slow_s=2):
    """The history of a server that forgets this share of the acknowledged commands."""
    history, held = HistoryBuilder(mode=LINEARIZABLE, head={"modes": (LINEARIZABLE,)}), 0
    for now_s in range(1, length + 1):
        verb = rng.choice(verbs)
        action = Action.GET if verb is RedisCommand.GET else Action.PUT
        one = history.add(action, at=(now_s - slow_s * rng.random(), now_s + slow_s * rng.random()))
        one = replace(one, note=verb.value, written=str(now_s * STRIDE))
        shown, after = applied(one, held)
        is_unknown = rng.random() < unknown
        held = held if rng.random() < (0.3 if is_unknown else forgets) else after
        history.operations[-1] = replace(
            one, **{"outcome": RequestOutcome.INFO} if is_unknown else {"shown": shown}
        )
    return history


def test_search_matches_brute_force():
    verdicts = Counter()
    for seed in range(2000):
        history = drawn(Random(seed), 8, forgets=0.4).operations
        verdicts[expected := has_order(history)] += 1
        assert (commands.find_unexplained_reply(history) is None) is expected, seed
    assert min(verdicts[True], verdicts[False]) > 400


def test_search_handles_many_unknown_outcomes():
    assert commands.find_unexplained_reply(drawn(Random(1), 600).operations) is None


def test_search_handles_many_concurrent_commands():
    assert (
        commands.find_unexplained_reply(
            drawn(Random(1), 600, verbs=[RedisCommand.TAKE], slow_s=60).operations
        )
        is None
    )
    assert commands.find_unexplained_reply(drawn(Random(1), 300, slow_s=10).operations) is None


@pytest.mark.violates("commands.RULE")
def test_increment_missing_from_last_read_fails():
    trial = drawn(Random(1), 5, verbs=[RedisCommand.INCR], unknown=0).trial()
    read = replace(trial.operations[0], action=Action.GET, note="", invoked_s=9, returned_s=10)
    for last, verdict in ("5", LabVerdict.PASS), ("4", LabVerdict.FAIL), ("x", LabVerdict.FAIL):
        rules = check_standard_rules(replace(trial, last_reads=(replace(read, shown=(last,)),)))
        assert {one.rule: one.verdict for one in rules}[commands.RULE.name] is verdict
