"""A request that is on its way, and the follow-ups for replies that do not end it.

Nearly every reply goes straight to the sender's callback. A few types of reply mean that more
messages are needed first, and the layer that understands such a reply registers a *follow-up* for
it (`dispatch.py` lists them). A request that needs no follow-up thus never enters those layers.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Reply

PLACEMENT_SENDS_MAX: Final = 3
"""How many times one request may trigger sending the placement to an outdated peer (`epochs.py`).

Once is too few, because the request may first wait for the transfer of an older placement.
"""

FollowUps = dict[type, Callable[["OutgoingCall", Any], None]]
"""By type of reply or error. A follow-up must see to it that the call's `on_reply` runs once."""


class OutgoingCall(Struct):
    """The arguments of a `Send`, which a follow-up needs in order to continue the call."""

    node: NodeId
    request: Any
    timeout_s: float
    on_reply: OnReply[Any]
    lane: Lane
    sent_s: float
    follow_ups: FollowUps
    supplies_chunks: bool = False
    placement_sends_left: int = PLACEMENT_SENDS_MAX

    def receive(self, node: NodeId, reply: Reply | DynamoError) -> None:
        """Pass a reply to its follow-up, or else to `on_reply`."""
        if follow_up := self.follow_ups.get(type(reply)):
            follow_up(self, reply)
        else:
            self.on_reply(node, reply)
