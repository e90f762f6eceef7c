"""Every value that is read or stored was written to that key before.

Values name their key and carry a checksum (`model/values.py`). So a torn body, a mix of siblings or
a value of another key is detected.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, Outcome, Trial
from chaos.checkers.recordings.values import named
from chaos.checkers.support.messages import Breach, at, counted, ruled, told
from chaos.checkers.support.objects import Place

RULE: Final = "every value that is read was written to its key"


class _Written:
    """When each value was first sent, and when each key was first deleted."""

    def __init__(self, trial: Trial) -> None:
        self.put_s: dict[tuple[Place, str], float] = {}
        self.deleted_s: dict[Place, float] = {}
        for operation in trial.operations:
            if not operation.is_write or operation.outcome is Outcome.FAIL:
                continue
            if operation.action is Action.DELETE:
                first_s = self.deleted_s.get(operation.place, operation.invoked_s)
                self.deleted_s[operation.place] = min(first_s, operation.invoked_s)
            elif operation.written is not None:
                name, sent_s = (operation.place, operation.written), operation.invoked_s
                self.put_s[name] = min(self.put_s.get(name, sent_s), sent_s)

    def fault_of(self, place: Place, text: str, seen_s: float) -> str:
        """What is wrong with a text that was seen at a place; "" if nothing is."""
        value = named(text)
        if value is None:
            return f"a damaged value: {text[:120]!r}"
        if value.key != place[1]:
            return f"a value of the key {value.key}"
        since_s = self.put_s.get((place, text))
        if since_s is None:
            return f"a value of client {value.client} whose write was refused, or never sent"
        if since_s > seen_s:
            return f"a value that client {value.client} wrote only later"
        return ""


def check(trial: Trial) -> RuleOutcome:
    """Look at every value in an answer and in a dump."""
    written = _Written(trial)
    shown = sum(len(operation.shown or ()) for operation in trial.operations)
    held = sum(not value.deleted for state in trial.final for value in state.values)
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=f"all {counted(shown, 'value')} in answers and {held} held by nodes in the end are"
        " intact, and were written to their key",
        breaches=[*_shown(trial, written), *_held(trial, written)],
        unknown=[] if trial.operations else ["no request was sent"],
    )


def _shown(trial: Trial, written: _Written) -> Iterator[Breach]:
    for operation in trial.operations:
        for text in operation.shown or ():
            if fault := written.fault_of(operation.place, text, operation.returned_s):
                yield _breach(operation, fault, _writer(trial, operation.place, text))
        if operation.shown_deleted:
            deleted_s = written.deleted_s.get(operation.place)
            if deleted_s is None or deleted_s > operation.returned_s:
                yield _breach(operation, '"deleted", though nobody had deleted it')


def _breach(operation: Operation, fault: str, writer: tuple[int, ...] = ()) -> Breach:
    return Breach(f"{told(operation)} showed {fault}", (*writer, operation.index))


def _writer(trial: Trial, place: Place, text: str) -> tuple[int, ...]:
    """The write of a value, also of a damaged one whose name is intact, at the end of `text`."""
    name = text.rpartition(": ")[2]
    return tuple(o.index for o in trial.operations if o.written == name and o.place == place)[:1]


def _held(trial: Trial, written: _Written) -> Iterator[Breach]:
    found: dict[tuple[Place, str], list[str]] = defaultdict(list)
    for state in trial.final:
        place = (state.bucket, state.key)
        for value in state.values:
            if not value.deleted and (fault := written.fault_of(place, value.text, float("inf"))):
                found[place, fault].append(state.node)
    for (place, fault), nodes in found.items():
        yield Breach(f"{at(place)} on {', '.join(nodes)} is {fault}", (), place, nodes[0])
