"""Publish and subscribe for client connections: grants, subscriptions and backpressure."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from dynamo.api.logins import ConnectionOrigin, LoginChecker, LoginCredentials
from dynamo.core.cluster.gossip_records import USER, GossipRecord
from dynamo.core.support.work_units import WorkCounter
from dynamo.core.users.channels import ChannelGrants
from dynamo.core.users.permissions import Permission
from dynamo.errors import NotReady
from dynamo.features.redis.node.pubsub.broker import Broker, Delivery, Subscriber
from dynamo.features.redis.rules.channels import Topic, answer_pubsub_command
from dynamo.features.redis.rules.command import Words
from dynamo.features.redis.rules.patterns import GlobPattern
from dynamo.features.redis.rules.replies import Reply
from dynamo.node.node import Node

__all__ = ["Delivery", "PubSub", "SubscriberCallbacks"]


class SubscriberCallbacks(NamedTuple):
    """A connection that subscribes.

    Attributes:
        receive: delivers a message to the connection.
        close: closes the connection. It is called when the connection's user has lost a grant.
    """

    receive: Subscriber
    close: Callable[[], None]


class PubSub:
    """The cluster's pub/sub channels. Methods add their CPU cost to their argument `work`."""

    def __init__(self, node: Node, logins: LoginChecker) -> None:
        self._node = node
        self._broker = node.installed[Broker]
        self._matching_work = node.installed[Broker].table.work
        self._logins = logins
        # For each connection: its topics, and the credentials with which it subscribed to each.
        self._subscriptions: dict[SubscriberCallbacks, dict[Topic, LoginCredentials | None]] = {}
        self.require_capacity = node.installed[Broker].require_send_capacity
        self.confirmed = node.installed[Broker].feed.wait_until_confirmed
        node.view.on_change.append(self._on_gossip_record)

    def require_usable(self) -> None:
        """Raise `NotReady` unless clients may use channels."""
        if not self._node.is_serving:
            raise NotReady("this node is starting or stopping")
        self._broker.cluster_subscriptions()

    def channel_grants_for_script(self, credentials: LoginCredentials | None) -> ChannelGrants:
        """The channels that a script of this user may use."""
        return self._logins.allowed_channels(credentials)

    def publish(
        self, channel: bytes, message: bytes, pending: list[asyncio.Event], work: WorkCounter
    ) -> int:
        """Publish a message, and return the number of receivers. The caller has checked the grant.

        This adds an event to `pending`, for which the client's answer must wait. That slows a
        publisher to the speed at which other nodes accept its messages, and keeps later messages
        from overtaking this one.
        """
        before = self._matching_work.steps
        receivers, ended = self._broker.publish(channel, message)
        work.steps += self._matching_work.steps - before
        if ended not in pending[-1:]:
            pending.append(ended)
        return receivers

    def answer_pubsub_command(
        self, credentials: LoginCredentials | None, words: Words, work: WorkCounter
    ) -> Reply:
        """The reply to PUBSUB. May raise a `Failure`."""
        before = self._matching_work.steps
        try:
            return answer_pubsub_command(
                self._broker.table, self._logins.allowed_channels(credentials), words, work
            )
        finally:
            work.steps += self._matching_work.steps - before

    def topics(self) -> Iterable[Topic]:
        """The channels and patterns that have a subscriber at this node."""
        return self._broker.table.topics_of(self._node.view.me)

    def check_subscribe(
        self, credentials: LoginCredentials | None, origin: ConnectionOrigin, to: Topic
    ) -> None:
        """Raise `PermissionDenied` unless the grants cover all channels that a topic matches."""
        if self._logins.applies_to((), credentials):
            self._logins.check_channel(
                credentials,
                origin,
                Permission.SUBSCRIBE,
                _literal_prefix(to),
                is_prefix=to.is_pattern,
            )

    def subscribe(
        self,
        recipient: SubscriberCallbacks,
        credentials: LoginCredentials | None,
        topics: Iterable[Topic],
    ) -> None:
        """Subscribe a connection to channels or patterns. The caller has checked the grants.

        Await `confirmed` afterwards, to wait until the other nodes know the subscriptions.

        Raises:
            BadRequest: they exceed a limit, and none was added.
        """
        held = self._subscriptions.get(recipient, {})
        if new := {topic: credentials for topic in topics if topic not in held}:
            self._broker.subscribe(recipient.receive, new)
            self._subscriptions.setdefault(recipient, held).update(new)

    def renew_login(self, recipient: SubscriberCallbacks, credentials: LoginCredentials) -> None:
        """After a new login, let a connection's subscriptions use the new credentials.

        Only subscriptions that were made by the same user change.
        """
        held = self._subscriptions.get(recipient, {})
        for topic, login in held.items():
            if login and login.user == credentials.user:
                held[topic] = credentials

    def unsubscribe(self, recipient: SubscriberCallbacks, topics: Iterable[Topic]) -> bool:
        """Unsubscribe from these topics. Returns whether the recipient had subscribed to any."""
        held = self._subscriptions.get(recipient, {})
        ended = {topic: held.pop(topic) for topic in topics if topic in held}
        self._broker.unsubscribe(recipient.receive, ended)
        if not held:
            self._subscriptions.pop(recipient, None)
        return bool(ended)

    def _on_gossip_record(self, record: GossipRecord) -> None:
        """When gossip changes a user, disconnect that user's subscribers that have lost a grant.

        Grants are otherwise checked at each command, and a subscriber may never send another.
        """
        if record.name[:1] != USER:
            return
        user = record.name[1:].decode()
        for recipient, held in list(self._subscriptions.items()):
            of_user = ((login, to) for to, login in held.items() if login and login.user == user)
            if not all(self._is_granted(login, topic) for login, topic in of_user):
                self.unsubscribe(recipient, list(held))
                recipient.close()

    def _is_granted(self, credentials: LoginCredentials, topic: Topic) -> bool:
        grants = self._logins.allowed_channels(credentials)
        return grants.allows_channel(
            Permission.SUBSCRIBE, _literal_prefix(topic), is_prefix=topic.is_pattern
        )


def _literal_prefix(topic: Topic) -> bytes:
    return GlobPattern(topic.name, WorkCounter()).prefix if topic.is_pattern else topic.name
