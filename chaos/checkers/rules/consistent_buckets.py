"""Checks that the keys of a consistent bucket are linearizable compare-and-set registers.

Recordings do not contain contexts. All values are distinct, so a value stands for its own context:
a write expects the value that its `based_on` request returned, and otherwise creates the key.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from operator import attrgetter
from typing import Final

from chaos.checkers.linearizability.compare_and_set import (
    MISSING,
    ObservedRequest,
    Version,
    find_unexplained_response,
)
from chaos.checkers.linearizability.history_check import SearchGivenUp
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import (
    CONDITION_FAILED,
    Action,
    Operation,
    RequestOutcome,
    Trial,
)
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import group_by_key

RULE: Final = Rule("the keys of a consistent bucket are linearizable", "key", is_safety=True)

_Contexts = Mapping[int | None, str]
"""The value that each operation returned, by index."""


def check(trial: Trial) -> RuleOutcome:
    """Check that each key's requests, including the final reads, are linearizable."""
    last_reads = group_by_key(trial.last_reads)
    contexts: _Contexts = {op.index: " ".join(op.shown) for op in trial.operations if op.shown}
    checked = 0
    breaches = list[Breach]()
    unknown = list[str]()
    for place, own in group_by_key(trial.operations).items():
        final = last_reads.get(place, ())
        history = [
            op for op in (*own, *final) if op.is_answered or op.outcome is RequestOutcome.INFO
        ]
        if any(op.is_answered for op in history):
            checked += 1
        match find_unexplained_response(list(_to_requests(history, contexts))):
            case int(position):
                breaches.append(_describe_breach(history[position], own, contexts))
            case SearchGivenUp():
                unknown.append(f"the search for {key_path(place)} was abandoned")
    answers = sum(op.is_answered for op in trial.operations)
    return RULE.judge(trial, checked, {"answers": answers}, breaches=breaches, unknown=unknown)


def _to_requests(history: Sequence[Operation], contexts: _Contexts) -> Iterator[ObservedRequest]:
    numbers = defaultdict[str | None, int](count(1).__next__)
    for op in history:
        shown = " ".join(op.shown or ())  # several values match no write
        if op.is_write:
            status = 204 if op.outcome is RequestOutcome.OK else CONDITION_FAILED
        else:
            status = 200 if shown else 404
        yield ObservedRequest(
            verb=op.action,
            began_s=op.invoked_s,
            ended_s=op.returned_s if op.is_answered else math.inf,
            status=status,
            value=numbers[op.written],
            expects=contexts.get(op.based_on),
            shown=Version(numbers[shown], context=shown) if shown else MISSING,
        )


def _describe_breach(wrong: Operation, own: Sequence[Operation], contexts: _Contexts) -> Breach:
    """Describe an unexplained response, and the last write that was acknowledged before it."""
    writes = [
        op for op in own if op.is_write and op.outcome is RequestOutcome.OK and op is not wrong
    ]
    earlier = [op for op in writes if op.returned_s <= wrong.returned_s]
    evidence = [*sorted(earlier, key=attrgetter("returned_s"))[-1:], wrong]
    story = ", and then ".join(f"{op.label} {_describe_result(op, contexts)}" for op in evidence)
    return Breach(
        f"no order of the requests explains that {story}",
        tuple(op.index for op in evidence if op in own),  # final reads have their own indexes
        wrong.bucket_and_key,
        read=None if wrong in own else wrong,
    )


def _describe_result(op: Operation, contexts: _Contexts) -> str:
    if not op.is_write:
        return f"returned {' and '.join(repr(text[:60]) for text in op.shown or ()) or 'nothing'}"
    if op.status == CONDITION_FAILED:
        return "failed its condition"
    if op.action is Action.DELETE:
        return "deleted the key"
    expected = contexts.get(op.based_on)
    return f"replaced {expected[:60]!r}" if expected else "created the key"
