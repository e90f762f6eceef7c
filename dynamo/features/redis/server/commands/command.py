"""The per-connection state that commands read and change."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from dynamo.api.api import Api, WorkShare
from dynamo.api.logins import LOG_PAUSE_S, ConnectionOrigin, LoginCredentials
from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.core.ids import KEY_BYTES_MAX, TAG_BYTE, Bucket, Key, encode_key
from dynamo.core.users.permissions import ANY, Permission, Scope
from dynamo.core.users.rates import RateLimiter
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.api.pops import BlockedPop
from dynamo.features.redis.api.services import RedisServices
from dynamo.features.redis.rules.channels import Topic
from dynamo.features.redis.rules.command import Words
from dynamo.features.redis.rules.replies import Reply, ReplySequence
from dynamo.features.redis.server.activity import CommandStats
from dynamo.features.redis.server.error_stats import ErrorStats
from dynamo.features.redis.server.mailbox import (
    SubscriberBuffer,
    SubscriberBufferMemory,
    SubscriberConnection,
)

TIMEOUT_S: Final = 4.0
"""The timeout of a command with keys. redis-py and go-redis give up after 5 s, and retry."""


class ConnectionBacklog(NamedTuple):
    """A connection's buffered bytes, and the commands queued in its MULTI (-1 outside MULTI)."""

    input_bytes: int
    output_bytes: int
    queued: int


@dataclass(slots=True)
class ConnectionTotals:
    """Totals over all Redis connections of a node, since its start.

    Attributes:
        clients: the connected clients, by their numbers.
        log_rates: keeps a mistake that clients repeat from filling the log.
        rejected: connections that were closed at once, as there were too many.
        input_bytes: the input that is currently buffered, without each connection's first
            `UNCHARGED_BYTES_MAX`.
    """

    started_s: float = 0.0
    clients: dict[int, tuple["RedisClient", Callable[[], ConnectionBacklog]]] = field(
        default_factory=dict
    )
    activity: CommandStats = field(default_factory=CommandStats)
    errors: ErrorStats = field(default_factory=ErrorStats)
    log_rates: RateLimiter = field(default_factory=lambda: RateLimiter(LOG_PAUSE_S))
    mailboxes: SubscriberBufferMemory = field(default_factory=SubscriberBufferMemory)
    accepted: int = 0
    rejected: int = 0
    commands: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    input_bytes: int = 0

    @property
    def open_count(self) -> int:
        """How many clients are connected."""
        return len(self.clients)


class SocketInfo(NamedTuple):
    """The addresses of a client's socket, and since when it is connected."""

    peer: str = ""
    local: str = ""
    descriptor: int = -1
    connected_s: float = 0.0


class WatchedKeys(NamedTuple):
    """The keys that a connection watches.

    Attributes:
        versions: the version of each at the time of its WATCH; None if a WATCH has failed.
        ends_at_s: from this time on, equal versions no longer prove that they are unchanged.
    """

    versions: dict[Key, int] | None
    ends_at_s: float = math.inf


@dataclass(slots=True)
class RedisClient:
    """The state of one connection, as commands see it. Times are from `Api.stopwatch_s`.

    Attributes:
        library: the `lib-name` and `lib-ver` that CLIENT SETINFO has set.
        outlet: the connection to which pub/sub messages are written, through the buffer `mailbox`.
        published: how many messages the client has published.
        deliveries: an event for each pending delivery of messages that the client has published.
            The replies to its current batch of commands wait for these.
        waiter: the handle by which the client's blocking pop can be ended; None once it is
            answered.
        on_wait: tells its connection that a blocking pop has begun.
    """

    api: Api
    origin: ConnectionOrigin
    memory: AnswerMemoryReservation
    number: int
    totals: ConnectionTotals = field(default_factory=ConnectionTotals)
    socket: SocketInfo = field(default_factory=SocketInfo)
    name: bytes | None = None
    library: dict[bytes, bytes] = field(default_factory=dict)
    last_command: str = "NULL"
    last_active_at_s: float = 0.0
    protocol: int = 2
    database: Bucket = DATABASES[0]
    credentials: LoginCredentials | None = None
    watched: WatchedKeys | None = None
    is_closing: bool = False
    is_node_stopping: bool = False
    waiter: BlockedPop | None = None
    on_wait: Callable[[], None] = lambda: None
    redis: RedisServices = field(init=False)
    work_counter: WorkShare = field(init=False)
    subscriptions: dict[Topic, None] = field(default_factory=dict)
    outlet: SubscriberConnection | None = None
    mailbox: SubscriberBuffer | None = None
    published: int = 0
    has_failed_write: bool = False  # whether an earlier write of the current pipeline failed
    deliveries: list[asyncio.Event] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.redis = self.api.installed[RedisServices]
        self.work_counter = self.api.work_budget.new_share()

    @property
    def is_in_subscriber_mode(self) -> bool:
        """Whether the client has subscribed in RESP2, where messages look like replies."""
        return bool(self.subscriptions) and self.protocol == 2

    def ensure_subscriber_buffer(self) -> SubscriberBuffer:
        """The buffer for the client's pub/sub messages, which is created on first use."""
        assert self.outlet is not None, "only a connection subscribes"
        self.mailbox = self.mailbox or SubscriberBuffer(self.outlet, self.totals.mailboxes)
        return self.mailbox

    def publish(self, channel: bytes, message: bytes) -> int:
        """Publish a message, after the permission check. Returns the number of receivers."""
        self.published += 1
        return self.redis.pubsub.publish(channel, message, self.deliveries, self.work_counter)

    def key(self, name: bytes) -> Key:
        """A key of the selected database.

        Raises:
            BadRequest: the name is empty or too long.
        """
        key = Key(*self.database, name)
        if not 0 < len(name) <= KEY_BYTES_MAX or name[0] == TAG_BYTE:
            encode_key(key)  # raises for an invalid name, before any key of the command is written
        return key

    def has_permission(self, permission: Permission, scope: Scope = ANY) -> bool:
        """Whether the client's user has a permission."""
        return bool(self.api.logins.granted_permissions(self.credentials, (permission,), scope))

    def now_ms(self) -> int:
        """The cluster's time."""
        return self.api.cluster_ms()

    def now_us(self) -> int:
        """The cluster's time in microseconds."""
        return 1000 * self.now_ms()

    def new_seed(self) -> int:
        """A seed for commands that choose at random."""
        return self.api.random_bits(63)


Runner: TypeAlias = Callable[[RedisClient, Words], Awaitable[Reply]]
"""Runs a command by itself: after all earlier commands, and outside any MULTI."""


def hang_up(client: RedisClient) -> Reply:
    """Mark the connection for closing, and return an empty reply, which sends nothing.

    A closed connection, unlike an error, makes a client try its next Sentinel.
    """
    client.is_closing = True
    return ReplySequence(())
