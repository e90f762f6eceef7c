"""The provenance of a value: how a conditional or attribute-keeping write relates to other writes.

Only values that were written from feature level 14 have one. It is part of the value's head.
"""

import struct
from typing import Final

from msgspec import Struct

from dynamo.core.encoding.codec.heads import (
    ALIAS_FIELD_BYTES,
    ALIASED_HEADS,
    DOT_START,
    MSGPACK_TRUE,
    PROVENANCE,
    PROVENANCE_FIELDS,
    PROVENANCE_HEADS,
    alias_of,
    head_with_alias,
    head_without_alias,
    head_without_provenance,
)
from dynamo.core.encoding.codec.lengths import U32_BYTES, length_at, pack_length
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot
from dynamo.core.versioning.siblings import Encoded

_MSGPACK_FALSE: Final = 0xC2
_MSGPACK_UINT_64: Final = 0xCF
_NO_DOT: Final = Dot(Actor(bytes(ACTOR_BYTES)), 0)


class Provenance(Struct, frozen=True, gc=False):
    """What a value records about the write that made it.

    Attributes:
        yields_to_overwrites: it is a conditional write, which a concurrent overwrite supersedes.
        term: the clock entry for its Paxos term, if a write of a later term supersedes it.
        expiry_origin: the write that set the expiry which this value has kept. Touches of that
            write apply to this value too.
        touched_ms: the cluster time of the latest touch that its expiry includes, or 0.
    """

    yields_to_overwrites: bool = False
    term: Dot | None = None
    expiry_origin: Dot | None = None
    touched_ms: int = 0


NO_PROVENANCE: Final = Provenance()


def provenance_of(value: Encoded) -> Provenance:
    """The provenance of an encoded value, which is empty for most. Never raises."""
    try:
        if (tag := value[U32_BYTES]) not in PROVENANCE_HEADS:
            return NO_PROVENANCE
        end = U32_BYTES + length_at(value)[0] - 1
        if tag in ALIASED_HEADS:
            end -= ALIAS_FIELD_BYTES
        fields = PROVENANCE.unpack_from(value, end - PROVENANCE.size)
    except (struct.error, IndexError):
        return NO_PROVENANCE
    yields, _, cluster, rank, _, actor, counter, _, touched_ms = fields
    term = Dot(cluster, rank) if rank else None
    origin = Dot(actor, counter) if counter else None
    return Provenance(yields == MSGPACK_TRUE, term, origin, touched_ms)


def with_provenance(value: bytes, provenance: Provenance) -> bytes:
    """A valid encoded value with another provenance. The body's bytes are kept."""
    head_end = U32_BYTES + length_at(value)[0]
    head = value[U32_BYTES:head_end]
    if (alias := alias_of(value)) is not None:
        head = head_without_alias(head)
    if head[0] in PROVENANCE_HEADS:
        head = head_without_provenance(head)
    head = head_with_provenance(head, provenance)
    if alias is not None:
        head = head_with_alias(head, alias)
    return b"".join((pack_length(len(head)), head, memoryview(value)[head_end:]))


def head_with_provenance(head: bytes, provenance: Provenance) -> bytes:
    """Add a provenance, unless it is empty, to a packed head that has neither one nor an alias."""
    if provenance == NO_PROVENANCE:
        return head
    field = PROVENANCE.pack(
        MSGPACK_TRUE if provenance.yields_to_overwrites else _MSGPACK_FALSE,
        DOT_START,
        *(provenance.term or _NO_DOT),
        DOT_START,
        *(provenance.expiry_origin or _NO_DOT),
        _MSGPACK_UINT_64,
        provenance.touched_ms,
    )
    return b"%c%b%b%c" % (head[0] + PROVENANCE_FIELDS, head[1:-1], field, head[-1])
