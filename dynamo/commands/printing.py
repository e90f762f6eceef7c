"""Exit statuses, tables and JSON output, shared by all commands that ask a cluster."""

import json
from collections.abc import Iterator
from enum import IntEnum
from typing import TYPE_CHECKING

import click

from dynamo.client.answers import Json
from dynamo.core.receipts import HintWaitOutcome, QuorumTrace, Receipt, ReplicaAnswer

if TYPE_CHECKING:
    from rich.console import Console
    from rich.table import Table


class ExitStatus(IntEnum):
    """Exit statuses; 1 is an error, 2 is wrong usage."""

    DONE = 0
    SIBLINGS = 3
    NOT_FOUND = 4
    UNSETTLED = 5
    BAD = 6
    CONDITION_FAILED = 7


def new_table(*columns: str) -> "Table":
    """A table without borders."""
    from rich.table import Table

    return Table(*columns, box=None, pad_edge=False)


def escape_unprintable(text: str) -> str:
    """Escape line breaks and other unprintable characters, so the text fits one line or cell."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def as_one_line(text: str) -> str:
    """A user's text as exactly one line, for scripts that read the output line by line.

    Text that has unprintable characters or begins with a quote becomes a JSON string.
    """
    return text if text.isprintable() and not text.startswith('"') else json.dumps(text)


def print_receipt(console: "Console", receipt: Receipt) -> None:
    """Print what each replica did for the read and the write of a request."""
    for what, account in (("read", receipt.read), ("write", receipt.write)):
        if account is not None:
            console.print(_headline(what, account))
            console.print(_table_of_answers(account))
            for line in _awaited_hint_lines(account):
                console.print(line)


def _headline(what: str, account: QuorumTrace) -> str:
    by = f"{what} coordinated by {account.coordinator}"
    if account.term is not None:
        by += f" in term {account.term}"
    if account.forwarded_by is not None:
        by += f" for {account.forwarded_by}"
    if account.met_ms is None:
        return f"{by}, quorum not met"
    return f"{by}, quorum met after {account.met_ms:g} ms"


def _table_of_answers(account: QuorumTrace) -> "Table":
    table = new_table("node", "role", "result", "version", "ms")
    for answer in account.replicas:
        role = f"stand-in for {answer.stands_in_for}" if answer.stands_in_for else "primary"
        # A receipt does not repeat the version for the replicas that stored it.
        version = answer.version or (account.version if answer.outcome == "stored" else "")
        _add_answer(table, answer, role, version)
    for answer in account.repairs:
        _add_answer(table, answer, "repaired", answer.version)
    for answer in account.hints:
        _add_answer(table, answer, f"hint for {answer.stands_in_for}", account.version)
    return table


def _awaited_hint_lines(account: QuorumTrace) -> Iterator[str]:
    endings = {
        HintWaitOutcome.DELIVERED: "which was delivered early",
        HintWaitOutcome.NO_HINT: "which had none to deliver",
        HintWaitOutcome.GAVE_UP: "and gave up; its reply may be stale",
    }
    for answer in (*account.replicas, *account.fetches):
        for hint in answer.awaited_hints:
            wait = f"{answer.node} waited {hint.waited_ms:g} ms for a hint from {hint.holder}"
            yield f"{wait}, {endings[hint.outcome]}"


def _add_answer(table: "Table", answer: ReplicaAnswer, role: str, version: str) -> None:
    description = f"{answer.outcome}: {answer.reason}" if answer.reason else str(answer.outcome)
    took = "" if answer.took_ms is None else f"{answer.took_ms:g}"
    table.add_row(answer.node, role, description, version, took)


def print_json(value: Json) -> None:
    """Print indented JSON to standard output."""
    click.echo(json.dumps(value, indent=2))
