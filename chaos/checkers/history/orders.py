"""Which keys of a history are linearizable.

A read that is known to be stale proves that a key is not, with the operations on two values. So the
long search through all orders is left to keys without one.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from chaos.checkers.history.reading import History
from chaos.checkers.history.wording import quoted
from chaos.checkers.linearizability import NotLinearizable, Result, Unknown, check
from chaos.checkers.missed import by_object
from chaos.checkers.support.messages import Breach
from chaos.model.recording import Action, Operation

GIVEN_UP_MAX: Final = 10
"""After so many searches that found nothing in their time, 3 s each, no more are begun."""


@dataclass(slots=True, kw_only=True)
class Orders:
    """What came of the search.

    Attributes:
        keys: how many there are.
        refuted: those that are not linearizable.
        undecided: those of which nothing is known.
    """

    keys: int
    refuted: list[Breach] = field(default_factory=list)
    undecided: list[str] = field(default_factory=list)


def search(history: History, suspects: Iterable[Breach]) -> Orders:
    """Look for an order of the operations on each key.

    Args:
        history: all of it.
        suspects: reads that missed something, with the write.
    """
    keys = by_object(history.operations)
    proofs: dict[str, tuple[int, ...]] = {}
    for suspect in suspects:
        proofs.setdefault(history.operation(suspect.operations[0]).key, suspect.operations)
    found = Orders(keys=len(keys))
    for (_, key), own in sorted(keys.items(), key=lambda item: len(item[1])):
        result: Result = Unknown(steps=0)
        if key in proofs:
            result = check(_on_these_values(history, own, proofs[key]))
        if not isinstance(result, NotLinearizable) and len(found.undecided) < GIVEN_UP_MAX:
            result = check(own)
        if isinstance(result, Unknown):
            found.undecided.append(key)
        if isinstance(result, NotLinearizable):
            found.refuted.append(_breach(history, key, result))
    return found


def _breach(history: History, key: str, result: NotLinearizable) -> Breach:
    places = ", ".join(map(history.place, sorted(result.operations)))
    return Breach(f"{quoted(key)}: {result.said} ({places})", result.operations)


def _on_these_values(
    history: History, own: Iterable[Operation], few: Iterable[int]
) -> list[Operation]:
    """The operations on all values of a few, and those that leave or show nothing.

    A history that has an order has one without a value and all its reads.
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
