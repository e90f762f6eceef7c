"""Checks that every value that is read or stored was previously written to that key.

Values contain their key and a checksum (`recordings/values.py`), which exposes a torn body, a
mixture of siblings, or a value from a different key.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.recordings.values import parse_value_name
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import Place

RULE: Final = Rule("every value read was written to that key", "value", is_safety=True)

_Flaw = tuple[str, str]
"""The kind of violation, and what was observed."""


class _Written:
    """When each value was first sent, and when each key was first deleted."""

    def __init__(self, trial: Trial) -> None:
        self.put_s: dict[tuple[Place, str], float] = {}
        self.deleted_s: dict[Place, float] = {}
        for operation in trial.operations:
            if not operation.is_write or operation.outcome is RequestOutcome.FAIL:
                continue
            if operation.action is Action.DELETE:
                first_s = self.deleted_s.get(operation.bucket_and_key, operation.invoked_s)
                self.deleted_s[operation.bucket_and_key] = min(first_s, operation.invoked_s)
            elif operation.written is not None:
                name = (operation.bucket_and_key, operation.written)
                sent_s = operation.invoked_s
                self.put_s[name] = min(self.put_s.get(name, sent_s), sent_s)

    def fault_of(self, place: Place, text: str, seen_s: float) -> _Flaw | None:
        """What is wrong with a value that was seen under this key; None if nothing is."""
        value = parse_value_name(text)
        if value is None:
            return "damaged", f"a corrupt value: {text[:120]!r}"
        if value.key != place[1]:
            return "misplaced", f"a value that belongs to key {value.key}"
        since_s = self.put_s.get((place, text))
        if since_s is None:
            return (
                "unwritten",
                f"a value from client {value.client} whose write was rejected or never sent",
            )
        if since_s > seen_s:
            return "early", f"a value that client {value.client} had not yet written"
        return None


def check(trial: Trial) -> RuleOutcome:
    """Check every value in a response, and every value in a replica's final state."""
    written = _Written(trial)
    shown = sum(len(operation.shown or ()) for operation in trial.operations)
    held = sum(not value.deleted for state in trial.final for value in state.values)
    numbers = {"in_answers": shown, "held_in_the_end": held}
    breaches = [*_shown(trial, written), *_held(trial, written)]
    unknown = "" if trial.operations else "no requests were sent"
    return RULE.judge(trial, shown + held, numbers, breaches=breaches, unknown=unknown)


def _shown(trial: Trial, written: _Written) -> Iterator[Breach]:
    for operation in trial.operations:
        for text in operation.shown or ():
            if fault := written.fault_of(operation.bucket_and_key, text, operation.returned_s):
                yield _breach(operation, fault, _writer(trial, operation.bucket_and_key, text))
        if operation.shown_deleted:
            deleted_s = written.deleted_s.get(operation.bucket_and_key)
            if deleted_s is None or deleted_s > operation.returned_s:
                yield _breach(
                    operation, ("deleted", '"deleted", although the key had not been deleted')
                )


def _breach(operation: Operation, fault: _Flaw, writer: tuple[int, ...] = ()) -> Breach:
    return Breach(
        f"{operation.label} returned {fault[1]}", (*writer, operation.index), kind=fault[0]
    )


def _writer(trial: Trial, place: Place, text: str) -> tuple[int, ...]:
    """The index of the write that stored a value, as a tuple of one; empty if there is none.

    For a damaged value, `text` describes the damage and may end with the value's intact name.
    """
    name = text.rpartition(": ")[2]
    return tuple(
        o.index for o in trial.operations if o.written == name and o.bucket_and_key == place
    )[:1]


def _held(trial: Trial, written: _Written) -> Iterator[Breach]:
    found: dict[tuple[Place, _Flaw], list[str]] = defaultdict(list)
    for state in trial.final:
        place = (state.bucket, state.key)
        for value in state.values:
            if not value.deleted and (fault := written.fault_of(place, value.text, float("inf"))):
                found[place, fault].append(state.node)
    for (place, (kind, seen)), nodes in found.items():
        yield Breach(
            f"{key_path(place)} on {', '.join(nodes)} is {seen}", (), place, nodes[0], kind=kind
        )
