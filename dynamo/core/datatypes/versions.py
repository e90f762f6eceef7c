"""A data type as one sibling of a key: an ordinary `Value`, so replication need not know of it.

                     level 2, and tombstones        level 3
    datatype_state   the dots that its writer had   an array: the same, and the earliest instant at
                     seen, by actor                 which one of its lives expires
    body             the `Content`, or nothing      an array: a `Content` for each life

Both are MessagePack. The value expires with the last of its lives.

A value without `datatype_state` is a plain object, whatever its bucket and its content type.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, Final, NamedTuple, TypeVar

import msgspec

from dynamo.core.datatypes.content import Content
from dynamo.core.ids import Actor
from dynamo.core.siblings import Context
from dynamo.core.values import Value, make_value
from dynamo.errors import CodecError

LIVES_MAX: Final = 9
"""Of one version: the current life, and the expired ones that may still be extended."""

_T = TypeVar("_T")
_PAIR: Final = b"\x92"  # begins an array of two items

pack = msgspec.msgpack.Encoder().encode


def unpacker(shape: type[_T], what: str) -> Callable[[bytes], _T]:
    """The inverse of `pack` for values of one shape. It raises only `CodecError`."""
    decode = msgspec.msgpack.Decoder(shape).decode

    def unpack(data: bytes) -> _T:
        try:
            return decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise CodecError(f"not {what}: {error}") from error

    return unpack


unpack_content = unpacker(Content, "the content of a data type")
_unpack_seen = unpacker(dict[Actor, int], "the clock of a data type")
_unpack_state = unpacker(tuple[dict[Actor, int], int | None], "the state of a data type")
_unpack_lives: Callable[[bytes], list[Content]] = unpacker(
    Annotated[list[Content], msgspec.Meta(min_length=1, max_length=LIVES_MAX)],  # type: ignore[arg-type]
    "the lives of a data type",
)


class Version(NamedTuple):
    """One sibling.

    Attributes:
        seen: the key's clock when it was written. It has removed each entry that this covers and
            that it lacks.
        lives: oldest first; none in a tombstone, and one at level 2.
        level: whose rules its writer followed.
        written_at_ms: when; `to_value` takes it as an argument.
    """

    seen: Context
    lives: Sequence[Content] = ()
    level: int = 2
    written_at_ms: int = 0


def to_value(version: Version, now_ms: int) -> Value:
    """The value to store."""
    seen, lives, level, _ = version
    if not lives:
        body, state = b"", pack(dict(seen))
    elif level < 3:
        body, state = pack(lives[-1]), pack(dict(seen))
    else:
        first = min(lives, key=_end_ms)
        body, state = pack(lives), pack((dict(seen), first.expires_at_ms))
    at_ms = max(lives, key=_end_ms).expires_at_ms if lives else None
    return make_value(body, "", "", (), (), (), now_ms, at_ms, state, not lives)


def to_version(value: Value) -> Version:
    """The inverse of `to_value`.

    Raises:
        CodecError: the value is none of a data type.
    """
    if value.deleted:
        return Version(_unpack_seen(value.datatype_state))
    if (level := level_of(value)) < 3:
        seen, lives = _unpack_seen(value.datatype_state), [unpack_content(value.body)]
    else:
        (seen, _), lives = _unpack_state(value.datatype_state), _unpack_lives(value.body)
    last = lives[0] if len(lives) == 1 else max(lives, key=_end_ms)
    last.expires_at_ms = value.expires_at_ms  # a touch of the object may have moved it
    return Version(seen, lives, level, value.modified_at_ms)


def level_of(value: Value) -> int:
    """The level of a cluster that can store this value of a data type."""
    return 3 if value.datatype_state[:1] == _PAIR else 2


def first_expiry_ms(value: Value) -> int | None:
    """The earliest instant at which anything in a value expires. Decodes no body.

    Raises:
        CodecError: the value is malformed.
    """
    if value.deleted or level_of(value) < 3:
        return None if value.deleted else value.expires_at_ms
    return _unpack_state(value.datatype_state)[1]


def _end_ms(life: Content) -> float:
    return life.end_ms
