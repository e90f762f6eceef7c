"""The ways to send a request to a node, as one value for the layers above."""

from dataclasses import dataclass

from dynamo.node.calls import Send
from dynamo.node.peers.epochs import Epochs


@dataclass(frozen=True, slots=True)
class Senders:
    """The ways to send a request to a node, also to this one.

    Attributes:
        send: sends it at once.
        send_batched: the small writes of one turn of the loop share a message.
        epochs: catches up with a node that has refused a request for its old placement.
    """

    send: Send
    send_batched: Send
    epochs: Epochs
