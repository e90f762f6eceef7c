"""Messages for publish and subscribe (`features/redis/node/pubsub/`)."""

from dynamo.rpc.messages.base import (
    Done,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)


@reply(131)
class SubscriptionChanges(Reply):
    """The subscriptions that have changed at a node since its last answer to the asker.

    Attributes:
        counts: for each channel or pattern: its name, whether it is a pattern, and its current
            number of subscribers at that node.
        is_first: this answer starts afresh, so the asker drops what earlier ones told it.
        has_more: further changes did not fit.
    """

    counts: Items[tuple[bytes, bool, int]]
    is_first: bool
    has_more: bool


@request(130, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class PollSubscriptions(Request[SubscriptionChanges]):
    """A long poll that is answered when the receiver's pub/sub subscriptions change.

    It also acknowledges the previous answer.

    Attributes:
        is_first: confirms nothing, and asks for all subscriptions.
    """

    is_first: bool


@request(132, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class DeliverMessages(Request[Done]):
    """Messages for the subscribers of a node.

    Attributes:
        source: identifies the process at which they were published.
        sequence: rises with each batch of that process.
        messages: pairs of channel and message.
    """

    source: bytes
    sequence: int
    messages: Items[tuple[bytes, bytes]]


@request(135, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionDeliver(Request[Done]):
    """Messages on shared channels, for the subscribers of all nodes of another region."""

    batch: DeliverMessages


@reply(134)
class ChannelPrefixes(Reply):
    """The channel prefixes that a region shares with the caller."""

    prefixes: Items[bytes]


@request(133, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class RegionChannels(Request[ChannelPrefixes]):
    """Asks another region which channels it shares with this one."""
