"""Checks that replicas converge within a time limit once the faults and the load have ended.

No client may read during that time, or read repair would do the work of hints and anti-entropy. At
the end, no hints may remain, and only a key's primaries may hold it.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from chaos.checkers.findings import Unknown
from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, ReplicaState, Trial
from chaos.checkers.support import objects
from chaos.checkers.support.blind_spots import interpret_wait
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import FinalState, Place
from dynamo.core.reports.wording import pluralize

RULE: Final = Rule("replicas converge after the load stops", "key")


def check(trial: Trial) -> RuleOutcome:
    """Check that every key's replicas converged, and did so within the time limit."""
    placed = objects.placements_by_key(trial)
    states = objects.states_by_key(trial)
    n = max((mode.n for mode in trial.head.modes), default=1)
    asked = {operation.bucket_and_key for operation in trial.operations}
    endings = {
        place: objects.final_state_of(place, states.get(place, ()), placed.get(place), n)
        for place in sorted(asked | placed.keys() | states.keys())
    }
    breaches = list(_too_late(trial))
    for place, end in endings.items():
        breaches += _apart(place, end, states.get(place, ()))
    numbers = {
        "equal_after_s": trial.head.converged_after_s,
        "limit_s": trial.head.convergence_s_max,
    }
    unknown = _unknown(trial, endings.values())
    return RULE.judge(trial, len(endings), numbers, breaches=breaches, unknown=unknown)


def measure_convergence_s(trial: Trial) -> float | Unknown | None:
    """The time from the end of the load until the replicas were equal; None if they never were."""
    head = trial.head
    quiet_s = head.event_time_s("quiet")
    return interpret_wait(trial, head.converged_after_s, quiet_s, head.convergence_s_max)


def _unknown(trial: Trial, endings: Iterable[FinalState]) -> Iterator[str]:
    if not trial.final:
        yield "no node reported its final state"
    else:
        yield from (end.why_incomplete for end in endings if end.why_incomplete)
    if isinstance(after_s := measure_convergence_s(trial), Unknown):
        yield f"the replicas could not be compared in time, because {after_s.reason}"
    if reads := _reads_meanwhile(trial):
        yield (
            f"{pluralize(len(reads), 'read')} occurred while waiting for replicas to converge, the"
            f" first by {reads[0].client} at {reads[0].invoked_s:.3f} s, so read repair may have"
            " contributed"
        )


def _too_late(trial: Trial) -> Iterator[Breach]:
    after_s = measure_convergence_s(trial)
    if isinstance(after_s, Unknown):
        return
    if after_s is None or after_s > trial.head.convergence_s_max:
        yield Breach("replicas did not converge within the time limit", kind="late")


def _apart(place: Place, end: FinalState, states: Sequence[ReplicaState]) -> Iterator[Breach]:
    if not end.is_equal:
        primaries = [state for state in states if state.primary]
        digests = [state.digest for state in primaries]
        odd = min(primaries, key=lambda s: (digests.count(s.digest), bool(s.digest)), default=None)
        node = odd.node if odd else ""
        text = f"{key_path(place)} differs between {node} and its other primaries"
        yield Breach(text, (), place, node, kind="differs")
    for state in states:
        if state.hinted_for:
            text = f"{state.node} still holds a hint of {key_path(place)} for {state.hinted_for[0]}"
            yield Breach(text, (), place, state.node, kind="hint")
        if not state.primary and state.digest is not None:
            text = f"{state.node} stores {key_path(place)} but is not one of its primaries"
            yield Breach(text, (), place, state.node, kind="stray")


def _reads_meanwhile(trial: Trial) -> list[Operation]:
    """The reads sent after the faults and the load had ended, but before the replicas converged."""
    began_s = max(trial.head.event_time_s(name) or 0.0 for name in ("healed", "quiet"))
    if trial.head.event_time_s("quiet") is None or trial.head.converged_after_s is None:
        return []
    until_s = began_s + trial.head.converged_after_s
    return [
        operation
        for operation in trial.operations
        if operation.action is Action.GET and began_s < operation.invoked_s < until_s
    ]
