"""Checks which keys of a history are linearizable.

If a key has a known stale read, the operations on two values are enough to prove that it is not
linearizable. Only the remaining keys need the expensive search through all orders.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.history.wording import quote
from chaos.checkers.linearizability import history_check
from chaos.checkers.linearizability.history_check import NotLinearizable, Result, SearchGivenUp
from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Action, Operation
from chaos.checkers.support.objects import group_by_key

GIVEN_UP_MAX: Final = 10
"""After this many abandoned searches (about 3 s each), no further full search is started."""


@dataclass(slots=True, kw_only=True)
class LinearizabilityResults:
    """The number of keys, the non-linearizable keys, and the keys whose search was abandoned."""

    keys: int
    refuted: list[Breach] = field(default_factory=list)
    undecided: list[str] = field(default_factory=list)


def check_keys_linearizable(
    history: OperationHistory, suspects: Iterable[Breach]
) -> LinearizabilityResults:
    """Check each key of a history for linearizability.

    `suspects` are violations of other rules, such as stale reads. The operations on their values
    are checked first, because these often prove quickly that the key is not linearizable.
    """
    keys = group_by_key(history.operations)
    proofs: dict[str, tuple[int, ...]] = {}
    for suspect in suspects:
        proofs.setdefault(history.operation(suspect.operations[0]).key, suspect.operations)
    found = LinearizabilityResults(keys=len(keys))
    for (_, key), own in sorted(keys.items(), key=lambda item: len(item[1])):
        result: Result = SearchGivenUp(steps=0)
        if key in proofs:
            result = history_check.check_linearizable(_on_these_values(history, own, proofs[key]))
        if not isinstance(result, NotLinearizable) and len(found.undecided) < GIVEN_UP_MAX:
            result = history_check.check_linearizable(own)
        if isinstance(result, SearchGivenUp):
            found.undecided.append(key)
        if isinstance(result, NotLinearizable):
            found.refuted.append(_breach(history, key, result))
    return found


def _breach(history: OperationHistory, key: str, result: NotLinearizable) -> Breach:
    positions = ", ".join(map(history.position, sorted(result.operations)))
    return Breach(f"{quote(key)}: {result.description} ({positions})", result.operations)


def _on_these_values(
    history: OperationHistory, own: Iterable[Operation], few: Iterable[int]
) -> list[Operation]:
    """The operations on the values that `few` write or read, and all deletes and empty reads.

    If these operations are not linearizable, neither is the whole history.
    """
    texts: set[str | None] = set()
    for operation in map(history.operation, few):
        texts |= {operation.written, *(operation.shown or ())}
    return [
        operation
        for operation in own
        if (
            operation.written in texts
            if operation.action is Action.PUT
            else texts.issuperset(operation.shown or ())
        )
    ]
