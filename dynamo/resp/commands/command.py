"""What commands know of the client that sends them."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from dynamo.api.answer_memory import AnswerMemory
from dynamo.api.api import Api
from dynamo.api.databases import DATABASES
from dynamo.api.logins import Credentials, Origin
from dynamo.api.pace import Pace
from dynamo.core.commands.command import Words
from dynamo.core.commands.replies import Reply, Several
from dynamo.core.ids import KEY_BYTES_MAX, Bucket, Key, encode_key

TIMEOUT_S: Final = 4.0
"""For a command with keys. redis-py and go-redis give up after 5 s, and send it again."""


@dataclass(slots=True)
class Totals:
    """Of all connections: how many were made and are open, their commands, their large input."""

    started_s: float = 0.0
    made: int = 0
    open: int = 0
    commands: int = 0
    input_bytes: int = 0


class Subscription(NamedTuple):
    """A channel, or a pattern for channels."""

    name: bytes
    is_pattern: bool


@dataclass(slots=True)
class Client:
    """What commands know and change of their connection."""

    api: Api
    origin: Origin
    memory: AnswerMemory
    number: int
    totals: Totals = field(default_factory=Totals)
    name: bytes | None = None
    protocol: int = 2
    database: Bucket = DATABASES[0]
    credentials: Credentials | None = None
    is_leaving: bool = False
    pace: Pace = field(default_factory=Pace)
    subscriptions: dict[Subscription, None] = field(default_factory=dict)

    @property
    def only_listens(self) -> bool:
        """Whether it has subscribed in RESP2, where messages look like replies."""
        return bool(self.subscriptions) and self.protocol == 2

    def key(self, name: bytes) -> Key:
        """A key of the selected database.

        Raises:
            BadRequest: the name is empty or too long.
        """
        key = Key(*self.database, name)
        if not 0 < len(name) <= KEY_BYTES_MAX:
            encode_key(key)  # raises, before any other key of the command is written
        return key

    def now_ms(self) -> int:
        """The cluster's time."""
        return self.api.cluster_ms()


Runner: TypeAlias = Callable[[Client, Words], Awaitable[Reply]]
"""A command that runs alone: after all before it, and not in a MULTI."""


def hang_up(client: Client) -> Reply:
    """Close without a reply. A client tries its next Sentinel after that, but not after errors."""
    client.is_leaving = True
    return Several(())
