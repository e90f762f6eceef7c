"""The keys of a consistent bucket are linearizable compare-and-set registers.

Each write either names the value that it replaces or is create-only, and all values are distinct.
Therefore:

1. The reads and writes have an order, in which an acknowledged write also reads what it replaces.
2. Of the writes that replace one value, at most one takes effect.
3. A write fails its condition only after another write may have replaced that value.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from chaos.checkers.linearizability import history_check
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import CONDITION_FAILED, Action, Operation, Outcome, Trial
from chaos.checkers.support.objects import group_by_key

RULE: Final = Rule("the keys of a consistent bucket are linearizable", "key", is_safety=True)

_Shown = tuple[str, ...]


def check(trial: Trial) -> RuleOutcome:
    """Check that each key's requests, including the final reads, are linearizable."""
    last_reads, keys = group_by_key(trial.last_reads), group_by_key(trial.operations)
    breaches, unknown = list[Breach](), list[str]()
    for place, own in keys.items():
        shown: dict[int | None, _Shown] = {one.index: one.shown or () for one in own}
        expected = {one.index: shown.get(one.based_on, ()) for one in own if one.is_write}
        conditions = [
            replace(one, action=Action.GET, shown=expected[one.index])
            for one in own
            if one.is_write and one.outcome is Outcome.OK
        ]
        history = [*own, *last_reads.get(place, ())]
        match history_check.check_linearizable([*history, *conditions]):
            case history_check.NotLinearizable(description=description):
                breaches.append(Breach(description, place=place))
            case history_check.SearchGivenUp():
                unknown.append(f"the search for {'/'.join(place)} was abandoned")
        breaches += _find_wrong_decisions(own, expected, {one.shown for one in history})
    answers = sum(one.is_answered for one in trial.operations)
    return RULE.judge(trial, len(keys), {"answers": answers}, breaches=breaches, unknown=unknown)


def _find_wrong_decisions(
    own: Sequence[Operation], expected: Mapping[int, _Shown], shown: set[_Shown | None]
) -> Iterator[Breach]:
    rivals = defaultdict[_Shown, list[Operation]](list)
    for write in (one for one in own if expected.get(one.index)):
        rivals[expected[write.index]].append(write)
    for writes in rivals.values():
        won = [one for one in writes if one.outcome is Outcome.OK or (one.written,) in shown]
        if len(won) > 1:
            indexes = tuple(one.index for one in won)
            yield Breach(f"{won[0].label} and {won[1].label} replaced the same value", indexes)
        possible_s = [one.invoked_s for one in writes if one.outcome is not Outcome.FAIL]
        for one in writes:
            if one.status == CONDITION_FAILED and all(s > one.returned_s for s in possible_s):
                yield Breach(
                    f"{one.label} was rejected although its expected value was current",
                    (one.index,),
                )
