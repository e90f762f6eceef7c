"""Bundles the functions that send a request to a node, for the layers above."""

from dataclasses import dataclass

from dynamo.node.calls import Send
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.peers.put_batches import ReplicaPutBatcher
from dynamo.node.peers.straggler_detector import StragglerDetector


@dataclass(frozen=True, slots=True)
class Senders:
    """The functions that send a request to any node, including this node.

    Attributes:
        send: sends a request immediately.
        outbox: combines the small writes of one event loop iteration into one message.
        epochs: fetches the newer placement from a node that has rejected a request as outdated.
        stragglers: finds the nodes that a request should stop waiting for.
    """

    send: Send
    outbox: ReplicaPutBatcher
    epochs: EpochSynchroniser
    stragglers: StragglerDetector
