"""The stored ticket with which a node resumes its actor (`node/stores/actor_tickets.py`)."""

from typing import Final, NamedTuple

import msgspec

from dynamo.core.ids import NodeId
from dynamo.core.versioning.actors import RetiredActor
from dynamo.errors import Corrupted
from dynamo.storage.engine import DeleteRow, Engine, PutRow
from dynamo.storage.records import seal, unseal
from dynamo.storage.tables import Table

_KEY: Final = b"actor"

DELETE_TICKET: Final = DeleteRow(Table.META, _KEY)


class ActorTicket(NamedTuple):
    """The last commit of a planned shutdown.

    Attributes:
        holder: the peer that holds the token in memory.
        token: random bytes that the holder confirms only once.
        start: the process start that wrote the ticket (`Lineage.last_start`).
        actor: the actor to resume.
        ordered_databases: the Redis databases that were ordered, by type and name.
    """

    holder: NodeId
    token: bytes
    start: bytes
    actor: RetiredActor
    ordered_databases: list[tuple[bytes, bytes]]


def ticket_row(ticket: ActorTicket) -> PutRow:
    """The operation that stores a ticket with a checksum."""
    return PutRow(Table.META, _KEY, seal(_KEY, b"", msgspec.msgpack.encode(ticket)))


def read_ticket(engine: Engine) -> ActorTicket | None:
    """Read the ticket, or return None if it is missing or damaged.

    Raises:
        StorageError: the disk cannot be read.
    """
    try:
        _, payload = unseal(_KEY, 0, engine.get(Table.META, _KEY) or b"")
        return msgspec.msgpack.decode(payload, type=ActorTicket)
    except (Corrupted, msgspec.DecodeError):
        return None
