"""Finds reads of a value that was never written, failed to be written, or was written later."""

from collections.abc import Iterator

from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.history.wording import describe_read, quote
from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.checkers.support.missed_writes import is_answered_read


def find_phantom_values(history: OperationHistory) -> Iterator[Breach]:
    """Yield a violation for each value that a read returned but no write can have stored."""
    first: dict[tuple[str, str | None], Operation] = {}
    failed: dict[tuple[str, str | None], Operation] = {}
    for operation in history.operations:
        if operation.action is Action.PUT:
            name = (operation.key, operation.written)
            if operation.outcome is RequestOutcome.FAIL:
                failed.setdefault(name, operation)
            elif name not in first or operation.invoked_s < first[name].invoked_s:
                first[name] = operation
    for read in filter(is_answered_read, history.operations):
        for text in read.shown or ():
            name = (read.key, text)
            write = first.get(name) or failed.get(name)
            if write is None:
                why = f"{quote(text)} was never written to {quote(read.key)}"
                if not text:
                    why += " (use null for a missing key)"
            elif name not in first:
                why = f"the write of {quote(text)} ({history.position(write.index)}) had failed"
            elif write.invoked_s > read.returned_s:
                why = f"the write of {quote(text)} ({history.position(write.index)}) began later"
            else:
                continue
            evidence = (read.index,) if write is None else (write.index, read.index)
            yield Breach(f"{describe_read(history, read.index)}, but {why}", evidence)
