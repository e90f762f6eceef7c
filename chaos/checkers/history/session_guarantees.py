"""Clients that were shown less than they had written or seen before."""

from collections.abc import Iterable

from chaos.checkers.history.keys import keys
from chaos.checkers.history.reading import History
from chaos.checkers.history.wording import quoted, shown_in, written_in
from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Operation, Outcome
from chaos.checkers.rules.sessions import Guarantee, Violation, sessions


class Pasts:
    """The session guarantees of all clients.

    Attributes:
        reads: for each guarantee, the reads whose client had used the key before.
        broken: those that violated it.
    """

    def __init__(self, history: History) -> None:
        self._history = history
        self.reads = dict.fromkeys(Guarantee, 0)
        self.broken: dict[Guarantee, list[Breach]] = {guarantee: [] for guarantee in Guarantee}
        for key in keys(history):
            self._count(key.operations)
            for violation in sessions(key.operations, history.modes).violations:
                if violation.read > 0:
                    self.broken[violation.guarantee].append(self._breach(violation))

    def _count(self, operations: Iterable[Operation]) -> None:
        """Reads whose client had written or read the same key."""
        since_s: dict[tuple[str, Guarantee], float] = {}
        for operation in sorted(operations, key=lambda operation: operation.returned_s):
            if operation.index < 0 or operation.outcome is not Outcome.OK:
                continue
            past = Guarantee.READ_YOUR_WRITES if operation.is_write else Guarantee.MONOTONIC_READS
            if not operation.is_write:
                for guarantee in Guarantee:
                    began_s = operation.invoked_s
                    past_s = since_s.get((operation.client, guarantee), began_s)
                    self.reads[guarantee] += past_s < began_s
            since_s.setdefault((operation.client, past), operation.returned_s)

    def _breach(self, violation: Violation) -> Breach:
        write = violation.missed[-1]
        client = self._history.operation(violation.read).client
        past = "written" if violation.guarantee is Guarantee.READ_YOUR_WRITES else "seen"
        said = (
            f"{shown_in(self._history, violation.read)} to {quoted(client)}, who had {past}"
            f" {written_in(self._history, write)}"
        )
        return Breach(said, (write, violation.read))
