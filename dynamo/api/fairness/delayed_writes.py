"""Decides whether a write that was delayed may still start. Pure.

If its client has given up, such a write could overwrite a newer value, which the client has since
written through another node. The decision depends on what the node can see of the client:

1. If all input has been read and no close has followed it, the write starts after any delay.
2. A close travels behind all the data that the client has sent, and a TLS close need not be visible
   in the socket at all. While input is unread, the write therefore starts only if the connection
   has not stalled for so long that the client may have given up. Short waits between which the
   connection made progress do not add up, so a pipeline can have any length.
3. A close looks like the half-close of a client that has only finished sending (`nc -N`). A queued
   write then starts only if the sum of all waits is too short to notice.
4. After a reset, the write never starts, and a running HTTP write is cancelled. Only a closed
   socket answers data with a reset, so the HTTP server turns case 3 into this one by sending the
   start of the response early. A Redis client that has closed at once remains in case 3.

A write that reads its key first is checked again after that read, which may have found what the
client wrote after giving up. In case 3, the write then depends on the times of the values that were
found (`core/objects/late_writes.py`), so that a half-closed connection is served over slow links.

`waits.py` measures the inputs of this decision.
"""

from enum import Enum, auto
from typing import Final

NOTICEABLE_DELAY_S: Final = 0.02
"""After waiting for longer than this in total, a write needs a connection that is fully open."""

CLIENT_PATIENCE_S: Final = 4.0
"""The manual asks a client to wait at least this long for a response, or else to send a reset."""


class ClientPresence(Enum):
    """What a node can see of a client."""

    OPEN = auto()  # all input has been read, and no close has followed it
    UNKNOWN = auto()  # input is unread, and a close may be behind it
    ENDED = auto()  # closed or half-closed
    RESET = auto()  # no response can be delivered


def may_write_start(presence: ClientPresence, *, waited_s: float, stalled_s: float) -> bool:
    """Whether a delayed write may start.

    Args:
        presence: what the node can see of the write's client.
        waited_s: the sum of the connection's waits since it last had no unanswered input.
        stalled_s: for how long those waits have kept the connection from making any progress.
    """
    match presence:
        case ClientPresence.OPEN:
            return True
        case ClientPresence.UNKNOWN:
            return stalled_s <= CLIENT_PATIENCE_S
        case ClientPresence.ENDED:
            return waited_s <= NOTICEABLE_DELAY_S
        case ClientPresence.RESET:
            return False
