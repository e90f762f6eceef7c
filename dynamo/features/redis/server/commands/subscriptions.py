"""PUBLISH, SUBSCRIBE and their relatives.

A message is published when the reply to its command is rendered. That is after the earlier commands
of its pipeline and all writes of its MULTI, and never if its EXEC fails.

Sentinel channels are local to the node, which sends each client its own message on them. They need
no grant, and wait for no peer.
"""

from collections.abc import Awaitable, Sequence
from contextlib import suppress
from typing import Final

from dynamo.api.pipeline_order import earlier_write_failed_error
from dynamo.core.users.permissions import Permission
from dynamo.errors import Overloaded, PermissionDenied
from dynamo.features.redis.api.pubsub import Delivery, SubscriberCallbacks
from dynamo.features.redis.rules import channels
from dynamo.features.redis.rules.channels import SENTINEL_CHANNELS, SENTINEL_EVENTS, Topic
from dynamo.features.redis.rules.command import CommandPlan, Words
from dynamo.features.redis.rules.replies import (
    Failure,
    Push,
    Reply,
    ReplySequence,
    quote_argument,
    unsupported_error,
)
from dynamo.features.redis.server.commands.command import RedisClient, Runner
from dynamo.features.redis.server.plans import failure_reply

_SENTINEL_NAMES: Final = SENTINEL_CHANNELS | {b"[-+]" + event for event in SENTINEL_EVENTS}

_DUAL_USE_TOPICS: Final = frozenset(
    {
        Topic(b"*", True),
        *(Topic(event, kind) for event in SENTINEL_EVENTS for kind in (False, True)),
    }
)
"""Topics that both Sentinel clients (Lettuce uses `*`) and applications subscribe to.

They are never refused, but without a grant they deliver only Sentinel messages.
"""

_NOTIFICATIONS: Final = (b"__keyspace@", b"__keyevent@", b"__key*", b"__redis__:invalidate")

_PATTERNS_BYTES_MAX: Final = 2**16  # bounded, since parsing them blocks the event loop

_WHILE_SUBSCRIBED: Final = frozenset(
    {"subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset"}
)


def admit_publish(
    client: RedisClient, words: Words, check: Awaitable[None] | None
) -> Awaitable[None] | None:
    """Check a PUBLISH's permission and rate limit on arrival, so a refusal aborts its MULTI."""

    def admit() -> None:
        client.redis.pubsub.require_usable()
        channels.require_publishable(words[1], words[2])
        _check_publish(client, words[1])
        client.api.logins.charge_for_keys(client.credentials, client.origin, 1)

    async def admit_after(login: Awaitable[None]) -> None:
        await login
        admit()

    if check is not None:
        return admit_after(check)
    admit()
    return None


def _check_publish(client: RedisClient, channel: bytes) -> None:
    client.api.logins.check_channel(client.credentials, client.origin, Permission.PUBLISH, channel)


def publish(client: RedisClient, words: Words) -> CommandPlan:
    """PUBLISH channel message."""
    if client.last_command == "exec":  # the grant may be revoked by now
        _check_publish(client, words[1])

    def render(_: object) -> Reply:
        if client.has_failed_write:
            return failure_reply(client, earlier_write_failed_error())
        try:
            client.redis.pubsub.require_capacity()
        except Overloaded as error:
            return failure_reply(client, error)
        return client.publish(words[1], words[2])

    return CommandPlan((), render)


def pubsub(client: RedisClient, words: Words) -> CommandPlan:
    """PUBSUB CHANNELS, NUMSUB and NUMPAT."""
    client.redis.pubsub.require_usable()
    client.api.logins.charge_for_keys(client.credentials, client.origin, 1)

    def render(_: object) -> Reply:
        try:
            return client.redis.pubsub.answer_pubsub_command(
                client.credentials, words, client.work_counter
            )
        except Failure as failure:
            return failure.with_traceback(None)

    return CommandPlan((), render)


def subscribe(*, is_pattern: bool) -> Runner:
    """SUBSCRIBE channel [channel ...], or PSUBSCRIBE pattern [pattern ...].

    If one topic is refused, none is subscribed to.
    """

    async def run(client: RedisClient, words: Words) -> Reply:
        api = client.api
        topics = [Topic(name, is_pattern) for name in words[1:]]
        if is_pattern and sum(map(len, words)) > _PATTERNS_BYTES_MAX:
            raise unsupported_error(
                f"PSUBSCRIBE patterns must total at most {_PATTERNS_BYTES_MAX} bytes"
            )
        of_cluster = [topic for topic in topics if _is_cluster_topic(client, topic)]
        api.logins.charge_for_keys(client.credentials, client.origin, len(of_cluster))
        client.redis.pubsub.subscribe(_recipient(client), client.credentials, of_cluster)
        confirmed = []
        for topic in topics:
            client.subscriptions[topic] = None
            confirmed.append(Push([words[0].lower(), topic.name, len(client.subscriptions)]))
        if of_cluster:
            client.ensure_subscriber_buffer().hold_messages()
            await client.redis.pubsub.confirmed()
        return ReplySequence(confirmed)

    return run


def _is_cluster_topic(client: RedisClient, topic: Topic) -> bool:
    """Whether a topic gets the cluster's published messages, rather than only Sentinel events.

    Raises if the subscription is refused.
    """
    pubsub = client.redis.pubsub
    if topic.name in _SENTINEL_NAMES:
        return False
    if topic in _DUAL_USE_TOPICS:
        with suppress(PermissionDenied):
            pubsub.check_subscribe(client.credentials, client.origin, topic)
            return True
        return False
    if topic.name.startswith(_NOTIFICATIONS):
        raise unsupported_error(
            f"cannot subscribe to '{quote_argument(topic.name)}': keyspace notifications are not"
            " supported; PUBLISH after the write instead"
        )
    pubsub.require_usable()
    channels.require_channel_name_length(topic.name)
    pubsub.check_subscribe(client.credentials, client.origin, topic)
    return True


def unsubscribe(*, is_pattern: bool) -> Runner:
    """UNSUBSCRIBE [channel ...], or PUNSUBSCRIBE [pattern ...]."""

    async def run(client: RedisClient, words: Words) -> Reply:
        held = client.subscriptions
        named = [Topic(name, is_pattern) for name in words[1:]]
        topics = named or [topic for topic in held if topic.is_pattern == is_pattern]
        confirmed = []
        for topic in topics:
            held.pop(topic, None)
            confirmed.append(Push([words[0].lower(), topic.name, len(held)]))
        if _end(client, topics):
            await client.redis.pubsub.confirmed()
        return ReplySequence(confirmed or [Push([words[0].lower(), None, len(held)])])

    return run


def renew_login(client: RedisClient) -> None:
    """After a login, give its credentials to the subscriptions that the same user has made."""
    if client.subscriptions and client.credentials:
        client.redis.pubsub.renew_login(_recipient(client), client.credentials)


def unsubscribe_all(client: RedisClient) -> bool:
    """End a connection's subscriptions. Returns whether any of them was cluster-wide."""
    topics = list(client.subscriptions)
    client.subscriptions = {}
    return _end(client, topics)


def _end(client: RedisClient, topics: Sequence[Topic]) -> bool:
    return client.mailbox is not None and client.redis.pubsub.unsubscribe(
        _recipient(client), topics
    )


def _recipient(client: RedisClient) -> SubscriberCallbacks:
    assert client.outlet is not None, "only a connection subscribes"
    return SubscriberCallbacks(client.ensure_subscriber_buffer().receive, client.outlet.abort)


def require_allowed_for_subscriber(client: RedisClient, command: str) -> None:
    """In RESP2 subscriber mode, refuse commands whose replies would look like messages."""
    if client.is_in_subscriber_mode and command not in _WHILE_SUBSCRIBED:
        raise Failure(
            f"ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT"
            " / RESET are allowed in this context"
        )


def is_used_for_pubsub(client: RedisClient) -> bool:
    """Whether a connection is used for pub/sub, which also works on a node without a quorum."""
    return client.last_command in ("publish", "pubsub|numsub") or any(
        topic.name not in _SENTINEL_NAMES and topic not in _DUAL_USE_TOPICS
        for topic in client.subscriptions
    )


def send_sentinel_event(client: RedisClient, channel: bytes, *words: bytes) -> None:
    """Send a Sentinel event to the client, once for each of its subscriptions that matches."""
    patterns = (channel, b"[-+]" + channel[1:], b"*")
    for topic in (Topic(channel, False), *(Topic(pattern, True) for pattern in patterns)):
        if topic in client.subscriptions:
            client.ensure_subscriber_buffer().receive(Delivery(topic, channel, b" ".join(words)))
