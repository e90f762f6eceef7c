"""Finds reads that missed a write which the same client had made or seen earlier."""

from collections.abc import Iterable

from chaos.checkers.history.keys import split_by_key
from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.history.wording import describe_read, describe_write, quote
from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.checkers.rules.sessions import Guarantee, Violation, find_violations


class SessionResults:
    """The results of checking read-your-writes and monotonic reads for all clients.

    Attributes:
        reads: for each guarantee, the reads whose client had used the key before.
        broken: for each guarantee, the reads that violated it.
    """

    def __init__(self, history: OperationHistory) -> None:
        self._history = history
        self.reads = dict.fromkeys(Guarantee, 0)
        self.broken: dict[Guarantee, list[Breach]] = {guarantee: [] for guarantee in Guarantee}
        for key in split_by_key(history):
            self._count(key.operations)
            for violation in find_violations(key.operations, history.modes).violations:
                if violation.read > 0:
                    self.broken[violation.guarantee].append(self._breach(violation))

    def _count(self, operations: Iterable[Operation]) -> None:
        """Count the reads whose client had written or read the same key before."""
        since_s: dict[tuple[str, Guarantee], float] = {}
        for operation in sorted(operations, key=lambda operation: operation.returned_s):
            if operation.index < 0 or operation.outcome is not RequestOutcome.OK:
                continue
            past = Guarantee.READ_YOUR_WRITES if operation.is_write else Guarantee.MONOTONIC_READS
            if not operation.is_write:
                for guarantee in Guarantee:
                    began_s = operation.invoked_s
                    past_s = since_s.get((operation.client, guarantee), began_s)
                    if past_s < began_s:
                        self.reads[guarantee] += 1
            since_s.setdefault((operation.client, past), operation.returned_s)

    def _breach(self, violation: Violation) -> Breach:
        write = violation.missed[-1]
        client = self._history.operation(violation.read).client
        past = "written" if violation.guarantee is Guarantee.READ_YOUR_WRITES else "seen"
        text = (
            f"{describe_read(self._history, violation.read)} to {quote(client)}, which had already"
            f" {past} {describe_write(self._history, write)}"
        )
        return Breach(text, (write, violation.read))
