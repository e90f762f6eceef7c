"""Checks that a write that was reported as a definite failure is never observed.

The client may rely on that report and retry in a different way. Therefore no read may return the
write, no disk may hold it, and its error may not report a replica that stored it. Increments are
indistinguishable from each other, so the counter rules check their total instead.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.support.objects import Place

RULE: Final = Rule("a rejected write is never visible", "rejected write", is_safety=True)


def check(trial: Trial) -> RuleOutcome:
    """Look for rejected writes in responses and in the replicas' final states.

    A value that another request also wrote proves nothing. Tombstones do not identify their delete,
    so a rejected delete is detected only if no other delete of its key may have taken effect.
    """
    failed = _failed(trial)
    writes = sum(o.is_write and o.outcome is RequestOutcome.FAIL for o in trial.operations)
    breaches = [*_acked(trial), *_shown(trial, failed), *_held(trial, failed)]
    return RULE.judge(trial, writes, breaches=breaches)


def _failed(trial: Trial) -> Mapping[tuple[Place, str | None], Operation]:
    """Failed writes by key and value (None for a delete), unless another write may have set it."""
    failed: dict[tuple[Place, str | None], Operation] = {}
    effective: set[tuple[Place, str | None]] = set()
    for write in (operation for operation in trial.operations if operation.is_write):
        name = (write.bucket_and_key, None if write.action is Action.DELETE else write.written)
        if write.outcome is RequestOutcome.FAIL:
            failed.setdefault(name, write)
        else:
            effective.add(name)
    return {name: write for name, write in failed.items() if name not in effective}


def _acked(trial: Trial) -> Iterator[Breach]:
    for operation in trial.operations:
        if operation.is_write and operation.outcome is RequestOutcome.FAIL and operation.acks:
            text = f"{operation.label} was rejected, but {operation.acks} replicas stored it"
            yield Breach(text, (operation.index,))


def _shown(trial: Trial, failed: Mapping[tuple[Place, str | None], Operation]) -> Iterator[Breach]:
    for operation in (*trial.operations, *trial.last_reads):
        texts: list[str | None] = list(operation.shown or ())
        if operation.shown_deleted:
            texts.append(None)
        for text in texts:
            if write := failed.get((operation.bucket_and_key, text)):
                words = f"{write.label} was rejected, but {operation.label} returned its value"
                is_last = operation in trial.last_reads  # final reads have their own indexes
                evidence = (write.index,) if is_last else (write.index, operation.index)
                yield Breach(words, evidence, read=operation if is_last else None)


def _held(trial: Trial, failed: Mapping[tuple[Place, str | None], Operation]) -> Iterator[Breach]:
    nodes: dict[int, list[str]] = defaultdict(list)
    for state in trial.final:
        for value in state.values:
            name = ((state.bucket, state.key), None if value.deleted else value.text)
            if write := failed.get(name):
                nodes[write.index].append(state.node)
    for write in failed.values():
        if held_by := nodes.get(write.index):
            text = f"{write.label} was rejected, but is stored on {', '.join(held_by)}"
            yield Breach(text, (write.index,), node=held_by[0])
