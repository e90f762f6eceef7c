"""Statistics of a node's Redis commands: call counts, total time, and the slow log."""

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.core.ids import Bucket
from dynamo.core.users.rates import RateLimiter
from dynamo.features.redis.rules.command import CommandPlan, CommandSpec, Words

SLOW_S = 0.05
"""The slow log's threshold, as in the console.

Redis uses 10 ms, but it does not wait for a disk.
"""

SLOW_COMMANDS_MAX: Final = 128

SLOW_PER_S_MAX = 128
"""The most slow log entries per second.

Under overload every command is slow, and logging each would add 10% to the cost of a GET.
"""

Call: TypeAlias = tuple[CommandSpec[Any], Words, CommandPlan | None]
"""A command that was run, and its plan if it has one."""


@dataclass(slots=True)
class CommandUsage:
    """How often a command was run, and how long its clients have waited for it in total."""

    calls: int = 0
    took_s: float = 0.0


class SlowCommand(NamedTuple):
    """An entry of the slow log. It stores no values and no passwords.

    Attributes:
        name: one word, or two for a subcommand.
        keys: the first keys or patterns, cut if they are long.
        arguments: how many arguments the command had.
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


class CommandStats:
    """Command statistics since the start of the node.

    Attributes:
        usage: by the name of the command.
        slow: the last slow commands, the newest first.
        slow_total: how many commands were ever added to the slow log.
    """

    def __init__(self) -> None:
        self.usage = defaultdict[str, CommandUsage](CommandUsage)
        self.slow_total = 0
        self._slowlog_rates = RateLimiter(1.0)
        self.slow = deque[SlowCommand](maxlen=SLOW_COMMANDS_MAX)

    def count(self, calls: Sequence[Call], took_s: float, now_s: float) -> bool:
        """Count commands that each took `took_s`. Returns whether they belong in the slow log."""
        for command, _, _ in calls:
            usage = self.usage[command.name]
            usage.calls += 1
            usage.took_s += took_s
        return took_s >= SLOW_S and not self._slowlog_rates.acquire_or_get_wait_s(
            "", SLOW_PER_S_MAX, now_s, len(calls)
        )
