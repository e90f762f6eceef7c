"""The rules of PUBLISH and PUBSUB, which are the same for clients and for scripts."""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, Protocol

from dynamo.core.datatypes.operations import Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.core.users.channels import ChannelGrants
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.command import Words
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import Failure, Reply, quote_argument, unsupported_error

CHANNEL_BYTES_MAX: Final = 1024
MESSAGE_BYTES_MAX: Final = 8 * 2**20

SCRIPT_MESSAGES_MAX: Final = 1024
SCRIPT_BYTES_MAX: Final = 2**20
"""The size limit for all messages that one script publishes. They travel with its reply."""

_BYTES_PER_STEP: Final = 64
"""A script is charged one unit of CPU work (about 1 us) per this many bytes that it publishes."""

SENTINEL_EVENTS: Final = (
    *(b"switch-master", b"sdown", b"odown", b"sentinel", b"slave", b"slave-reconf-done"),
    *(b"replica-reconf-done", b"failover-end", b"reboot"),
)
SENTINEL_CHANNELS: Final = frozenset(
    sign + event for event in SENTINEL_EVENTS for sign in (b"+", b"-")
)


class Topic(NamedTuple):
    """What is subscribed to: a channel, or a pattern for channels."""

    name: bytes
    is_pattern: bool


class ClusterSubscriptions(Protocol):
    """The subscriptions of all nodes that can be reached."""

    def count_receivers(self, channel: bytes) -> int:
        """How many subscriptions a message on this channel would reach."""

    def count_subscribers(self, topic: Topic) -> int:
        """How many subscriptions there are to exactly this channel or pattern."""

    def subscribed_names(self, *, of_patterns: bool, prefix: bytes = b"") -> Collection[bytes]:
        """The channels or patterns that have a subscriber."""


def require_channel_name_length(name: bytes) -> None:
    """Raise a `Failure` if the name of a channel or pattern is too long."""
    if len(name) > CHANNEL_BYTES_MAX:
        raise unsupported_error(
            f"channel name or pattern must be at most {CHANNEL_BYTES_MAX} bytes long"
        )


def require_publishable(channel: bytes, message: bytes) -> None:
    """Raise a `Failure` if the name or message is too long, or the channel is Sentinel's."""
    require_channel_name_length(channel)
    if len(message) > MESSAGE_BYTES_MAX:
        raise unsupported_error(
            f"message must be at most {MESSAGE_BYTES_MAX} bytes long; store the data under a key"
            " and publish the key instead"
        )
    if channel in SENTINEL_CHANNELS:
        raise unsupported_error(
            f"channel '{quote_argument(channel)}' is reserved for Sentinel; choose a different name"
        )


def answer_pubsub_command(
    subscriptions: ClusterSubscriptions, grants: ChannelGrants, words: Words, work: WorkCounter
) -> Reply:
    """PUBSUB CHANNELS [pattern], NUMSUB [channel ...] or NUMPAT. May raise a `Failure`."""
    match [words[1].lower(), *words[2:]]:
        case [b"channels", *given] if len(given) <= 1:
            pattern = GlobPattern(given[0] if given else b"*", work)
            names = subscriptions.subscribed_names(of_patterns=False, prefix=pattern.prefix)
            return list(
                filter(grants.may_see_subscribers, pattern.select(names) if given else names)
            )
        case [b"numsub", *channels]:
            counts: list[Reply] = []
            for channel in channels:
                if not grants.may_see_subscribers(channel):
                    raise _denied(Permission.SUBSCRIBE, channel)
                counts += channel, subscriptions.count_subscribers(Topic(channel, False))
            return counts
        case [b"numpat"]:
            return len(subscriptions.subscribed_names(of_patterns=True))
    return Failure(
        f"ERR unknown subcommand or wrong number of arguments for '{quote_argument(words[1])}'."
        " Try PUBSUB HELP."
    )


def _denied(permission: Permission, channel: bytes) -> Failure:
    return Failure(
        f"NOPERM Permission denied: the user does not have '{permission}' on the channel"
        f" '{quote_argument(channel)}'"
    )


class ScriptChannels:
    """Answers a script's PUBLISH and PUBSUB. Messages are collected here, and not yet sent.

    A script may be run again, or its write may fail. So the node of its client publishes the
    messages, once the write is acknowledged.
    """

    COMMANDS: Final = (b"publish", b"pubsub")

    def __init__(
        self, script: Script, subscriptions: Callable[[], ClusterSubscriptions], work: WorkCounter
    ) -> None:
        self.messages: list[tuple[bytes, bytes]] = []
        self._script = script
        self._cluster_subscriptions = subscriptions
        self._work = work
        self._size_bytes = 0

    def call(self, words: Words) -> Reply:
        """Answer a script's `redis.call` of PUBLISH or PUBSUB."""
        subscriptions = self._cluster_subscriptions()
        grants = ChannelGrants(self._script.granted)
        match [words[0].lower(), *words[1:]]:
            case [b"pubsub", _, *_]:
                # This CPU work is not counted, since scripts have a time limit.
                return answer_pubsub_command(subscriptions, grants, words, WorkCounter())
            case [b"publish", channel, message]:
                if not grants.allows_channel(Permission.PUBLISH, channel):
                    raise _denied(Permission.PUBLISH, channel)
                self._collect(channel, message)
                return subscriptions.count_receivers(channel)
        return Failure("ERR Wrong number of args calling Redis command from script")

    def _collect(self, channel: bytes, message: bytes) -> None:
        if self._script.is_read_only:
            raise Failure("ERR Write commands are not allowed from read-only scripts.")
        require_publishable(channel, message)
        self._size_bytes += (size_bytes := len(channel) + len(message))
        self._work.steps += size_bytes // _BYTES_PER_STEP
        if len(self.messages) >= SCRIPT_MESSAGES_MAX or self._size_bytes > SCRIPT_BYTES_MAX:
            raise unsupported_error(
                f"a script cannot publish more than {SCRIPT_MESSAGES_MAX} messages or"
                f" {SCRIPT_BYTES_MAX} bytes"
            )
        self.messages.append((channel, message))
