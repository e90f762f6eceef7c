"""Reads of a value that nobody wrote, whose write failed, or that was written only later."""

from collections.abc import Iterator

from chaos.checkers.history.reading import History
from chaos.checkers.history.wording import quoted, shown_in
from chaos.checkers.outcomes import Breach
from chaos.checkers.recordings.recording import Action, Operation, Outcome
from chaos.checkers.support.missed_writes import is_read


def inventions(history: History) -> Iterator[Breach]:
    """Each value in a read that no write can have put there."""
    first: dict[tuple[str, str | None], Operation] = {}
    failed: dict[tuple[str, str | None], Operation] = {}
    for operation in history.operations:
        if operation.action is Action.PUT:
            name = (operation.key, operation.written)
            if operation.outcome is Outcome.FAIL:
                failed.setdefault(name, operation)
            elif name not in first or operation.invoked_s < first[name].invoked_s:
                first[name] = operation
    for read in filter(is_read, history.operations):
        for text in read.shown or ():
            name = (read.key, text)
            write = first.get(name) or failed.get(name)
            if write is None:
                why = f"nobody wrote {quoted(text)} to {quoted(read.key)}"
                if not text:
                    why += " (null stands for nothing)"
            elif name not in first:
                why = f"{history.place(write.index)}, which wrote {quoted(text)}, had failed"
            elif write.invoked_s > read.returned_s:
                why = f"{history.place(write.index)} began to write {quoted(text)} afterwards"
            else:
                continue
            evidence = (read.index,) if write is None else (write.index, read.index)
            yield Breach(f"{shown_in(history, read.index)}, and {why}", evidence)
