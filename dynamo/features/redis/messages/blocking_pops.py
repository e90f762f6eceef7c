"""Messages for clients that wait in blocking pops (`../node/blocking_pops/waiters.py`)."""

from msgspec import Struct

from dynamo.rpc.messages.base import Done, EpochCheck, Items, Precondition, Request, request


class Ticket(Struct, frozen=True, array_like=True, gc=False):
    """One client's wait for one key.

    Attributes:
        number: unique at the client's node.
        key: the encoded key.
        kind: the data type that the key must have.
        since_ms: when the wait began, in cluster time. The oldest ticket is woken first.
    """

    number: int
    key: bytes
    kind: str
    since_ms: int


@request(140, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ChangeTickets(Request[Done]):
    """Registers and withdraws the waits of blocked clients (`Ticket`) at their keys' primary.

    It also renews the lease for which the primary keeps the sender's waits.

    Attributes:
        is_first: this message replaces all earlier tickets. A message without it fails if the
            primary has lost the earlier ones.
    """

    is_first: bool
    issued: Items[Ticket]
    withdrawn: Items[int]


@request(141, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class WakeTickets(Request[Done]):
    """Wakes clients that wait in blocking pops, because the sender has an element for each.

    `numbers` identifies their waits (`Ticket.number`).
    """

    numbers: Items[int]
