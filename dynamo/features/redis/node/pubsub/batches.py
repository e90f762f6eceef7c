"""Sends the messages published in one event loop iteration, in one request per subscribed node."""

import asyncio
from collections import defaultdict
from functools import partial
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.features.redis.messages.pubsub import DeliverMessages
from dynamo.node.calls import Send
from dynamo.rpc.messages.base import Done

AGE_S_MAX: Final = 3.0
"""The timeout of a batch of published messages. Its receiver drops a batch that is older."""


class MessageBatch:
    """Messages that were published together at one node.

    Attributes:
        source: identifies the publishing process, which numbers its batches by `sequence`.
        messages: pairs of channel and message.
        by_node: the messages that each peer gets.
        steps: the cost of matching the messages against patterns, which each receiving peer
            repeats.
        ended: set once each receiving peer has confirmed or failed.
    """

    def __init__(self, source: bytes, sequence: int) -> None:
        self.source = source
        self.sequence = sequence
        self.messages: list[tuple[bytes, bytes]] = []
        self.by_node = defaultdict[NodeId, list[tuple[bytes, bytes]]](list)
        self.size_bytes = self.steps = 0
        self.ended = asyncio.Event()


class BatchSender:
    """Sends each batch of published messages once. Its counters count a message once per peer.

    Attributes:
        forwarded: messages that a peer has confirmed.
        dropped: messages that a peer has not confirmed. Some may have arrived.
        unconfirmed_bytes: the size of the batches that have not ended.
    """

    def __init__(self, send: Send) -> None:
        self.forwarded = self.dropped = self.unconfirmed_bytes = 0
        self._send = send

    def send(self, batch: MessageBatch) -> None:
        """Send each peer its messages of a batch. Those for an unconnected peer fail at once."""
        self.unconfirmed_bytes += batch.size_bytes
        on_reply = partial(self._on_reply, batch)
        for node, messages in batch.by_node.items():
            self._send(
                node, DeliverMessages(batch.source, batch.sequence, messages), AGE_S_MAX, on_reply
            )
        self._end_if_answered(batch)

    def _on_reply(self, batch: MessageBatch, node: NodeId, reply: Done | DynamoError) -> None:
        count = len(batch.by_node.pop(node))
        if isinstance(reply, DynamoError):
            self.dropped += count
        else:
            self.forwarded += count
        self._end_if_answered(batch)

    def _end_if_answered(self, batch: MessageBatch) -> None:
        if not batch.by_node:
            self.unconfirmed_bytes -= batch.size_bytes
            batch.ended.set()
