"""Planted bugs in publish and subscribe (see `bugs.py`)."""

from dynamo.features.redis.node.pubsub.batches import BatchSender
from dynamo.features.redis.node.pubsub.feed import SubscriptionFeed
from dynamo.features.redis.node.pubsub.table import SubscriptionTable
from dynamo.features.redis.rules.channels import ScriptChannels
from dynamo.features.redis.server.mailbox import SubscriberBuffer
from tests.planted.replacing import replaced


def subscriptions_are_confirmed_at_once():
    """SUBSCRIBE is acknowledged before the other nodes have confirmed the subscription."""

    async def confirmed(_feed):
        pass

    return replaced(SubscriptionFeed, "wait_until_confirmed", lambda _right: confirmed)


def messages_pass_their_confirmation():
    """A message is written while the reply to its SUBSCRIBE still waits."""
    return replaced(SubscriberBuffer, "hold_messages", lambda _right: SubscriberBuffer.flush)


def subscriptions_outlive_their_node():
    """A restarted node's subscriptions are added to its old ones instead of replacing them."""
    return replaced(SubscriptionTable, "clear", lambda _right: lambda _table, _node: None)


def batches_are_grouped_by_channel():
    """Each channel keeps its order, but a pattern covers several."""

    def wrong(right):
        def send(sender, batch):
            for messages in batch.by_node.values():
                messages.sort(key=lambda one: one[0])
            right(sender, batch)

        return send

    return replaced(BatchSender, "send", wrong)


def scripts_publish_while_they_run():
    """A script's message leaves before its write is acknowledged."""

    def collect(channels, channel, message):
        channels._cluster_subscriptions.__self__.publish(channel, message)

    return replaced(ScriptChannels, "_collect", lambda _right: collect)
