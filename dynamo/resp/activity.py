"""What the commands of all clients of a node have done: calls, time, hits, and the slow ones."""

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.core.commands.command import Plan, Row, Words
from dynamo.core.datatypes.operations import LOOK, Operation, Outcome, Seen, Take
from dynamo.core.ids import Bucket

SLOW_S = 0.05
"""As for the console's slow requests. Redis has 10 ms, but its commands wait for no disk."""

SLOW_COMMANDS_MAX: Final = 128

Call: TypeAlias = tuple[Row[Any], Words, Plan | None]
"""A command that was run, and its plan if it has one."""


@dataclass(slots=True)
class Usage:
    """How often a command was run, and how long its clients have waited in all."""

    calls: int = 0
    took_s: float = 0.0


class SlowCommand(NamedTuple):
    """An entry of the slow log. It has no value and no password.

    Attributes:
        name: one word, or two for a subcommand.
        keys: the first keys or patterns, cut if they are long.
        arguments: how many the command had.
    """

    number: int
    at_s: int
    took_us: int
    name: Sequence[bytes]
    database: Bucket
    keys: Sequence[bytes]
    arguments: int
    address: str
    client_name: bytes


class Activity:
    """Counts since the start of the node.

    Attributes:
        usage: by the name of the command.
        hits: keys that a command has read and found; `misses` are the others.
        slow: the last slow commands, the newest first.
        slow_total: how many there were.
    """

    def __init__(self) -> None:
        self.usage = defaultdict[str, Usage](Usage)
        self.hits = self.misses = self.slow_total = 0
        self.slow = deque[SlowCommand](maxlen=SLOW_COMMANDS_MAX)

    def count(self, calls: Sequence[Call], took_s: float) -> bool:
        """Count commands that each took so long. Returns whether that is slow."""
        for command, _, _ in calls:
            usage = self.usage[command.name]
            usage.calls += 1
            usage.took_s += took_s
        return took_s >= SLOW_S

    def count_lookups(self, operations: Sequence[Operation], outcomes: Sequence[Outcome]) -> None:
        """Count the hits and misses among operations: of reads, and of writes such as GETEX."""
        for at, operation in enumerate(operations):
            if operation is LOOK or getattr(operation, "returns_old", type(operation) is Take):
                one = outcomes[at]
                if one.found is not None if isinstance(one, Seen) else one.packed or one.refusal:
                    self.hits += 1
                else:
                    self.misses += 1
