"""Request and answer bodies for `dynamo import`, `dynamo export` and the console's Redis keys."""

import math
from typing import Annotated, Final, TypeAlias, cast

from msgspec import Meta, Raw, Struct
from msgspec.structs import asdict

from dynamo.core.bulk.bulk import KEYS_MAX
from dynamo.core.datatypes.content import Content, Kind
from dynamo.core.datatypes.operations import (
    Add,
    AddScores,
    Assign,
    Delete,
    Operation,
    PushElements,
    Remove,
    RemoveElements,
    SetIfEqual,
    SetText,
    Touch,
)
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.errors import BadRequest

PAGE_BYTES_MAX: Final = 2**17
"""The size limit of a `RedisWriteBatch` with more than one key.

It is small because a batch may be processed without yielding to the event loop.
"""

_MEMBERS = Meta(min_length=1, max_length=MEMBERS_MAX)  # checked before the members are decoded

# Runs before the operation that adds members, so that they are stored only if the key is missing.
# This `Touch` changes nothing, but fails if the key exists and is not a string. If the key is a
# string, adding the members fails instead.
_REFUSE_IF_COLLECTION: Final = Touch(None, ("lasting", "expiring"), returns_old=True)

_REMOVED_FROM = {"field": Kind.HASH, "remove": Kind.SET, "member": Kind.ZSET}

RedisValue: TypeAlias = bytes | list[bytes] | dict[bytes, bytes | float]
"""The value of a Redis key.

`bytes` is a string or counter, `list` a set, and `ListElements` a list. `dict` is a hash, or a
sorted set if its values are floats.
"""


class ListElements(list[bytes]):
    """The elements of a Redis list. They are sent as an array, like a set, with `is_list` true."""


class BucketLimits(Struct, frozen=True):
    """A bucket's limits at a node, so that an import can check a file before it writes.

    Attributes:
        is_redis_database: Redis clients use the bucket.
        members_max: the most members of one collection.
        time_ms: the cluster's time.
        level: the cluster's feature level. Unused, but the commands of release 0.15.0 require it.
    """

    object_bytes_max: int
    siblings_max: int
    siblings_bytes_max: int
    is_redis_database: bool
    members_max: int = MEMBERS_MAX
    time_ms: int = 0
    level: int = 0

    @property
    def allows_large_collections(self) -> bool:
        """Whether the bucket allows large collections, where the size limit applies per member."""
        return self.members_max > MEMBERS_MAX

    @property
    def why_too_many_members(self) -> str:
        """Why a collection with more than `members_max` members is refused."""
        needs = (
            " (larger collections require sloppy_quorum=false)"
            if self.members_max == MEMBERS_MAX
            else ""
        )
        return f"more than {self.members_max} members{needs}"


class RedisKey(Struct, frozen=True):
    """The value and the TTL of a Redis key.

    Attributes:
        left_ms: the time until it expires; None if never.
        continuation: the token for the next page of members; None if there are no more.
    """

    value: RedisValue
    left_ms: int | None
    is_list: bool = False
    continuation: str | None = None

    @property
    def typed_value(self) -> RedisValue:
        """`value`, as `ListElements` if it is a list."""
        return (
            ListElements(self.value)
            if self.is_list and isinstance(self.value, list)
            else self.value
        )


class RedisWrite(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A `RedisKey` to store.

    Attributes:
        replaces: overwrite the key if it exists.
    """

    value: (
        bytes | Annotated[list[bytes], _MEMBERS] | Annotated[dict[bytes, bytes | float], _MEMBERS]
    )
    left_ms: Annotated[int, Meta(ge=0, le=NEVER_MS)] | None = None
    replaces: bool = False
    is_list: bool = False

    def __post_init__(self) -> None:
        if self.is_list and not isinstance(self.value, list):
            raise ValueError("a list must be an array")
        held = self.value.values() if isinstance(self.value, dict) else ()
        scores = [score for score in held if isinstance(score, float)]
        if scores and (len(scores) < len(held) or any(map(math.isnan, scores))):
            raise ValueError("sorted set scores must be numbers")

    def operations(self, now_ms: int) -> tuple[Operation, ...]:
        """The operations that store the key atomically.

        Unless `replaces` is set, an existing key is kept, and each operation's result is then 0.
        """
        value = self.value
        at_ms = None if self.left_ms is None else now_ms + self.left_ms
        if isinstance(value, bytes):
            return (SetText(value, None if self.replaces else "missing", at_ms),)
        fill: Operation
        if self.is_list:
            fill = PushElements(tuple(value), only_if="missing")
        elif isinstance(value, list):
            fill = Add(Kind.SET, tuple(value))
        elif is_sorted_set(value):
            scores = tuple(cast("dict[bytes, float]", value).items())
            fill = AddScores(scores, None if self.replaces else "missing")
        else:
            texts = cast("dict[bytes, bytes]", value)
            fill = Assign(Kind.HASH, texts, only_if_missing=not self.replaces)
        steps = Delete() if self.replaces else _REFUSE_IF_COLLECTION, fill
        return steps if at_ms is None else (*steps, Touch(at_ms))


class RedisEdit(Struct, frozen=True, forbid_unknown_fields=True):
    """One edit of a Redis key. The key keeps its expiry.

    Attributes:
        set: the text of a string that exists, or of `field`.
        if_equal: with `set` alone, the bytes that the string must hold. It needs an ordered
            database.
        field: a field of a hash; without `set` it is removed.
        add, remove: a member of a set.
        member: a member of a sorted set; without `score` it is removed.
        append: an element for the end of a list.
        element: an element of a list; the first equal one is removed.
    """

    set: str | None = None
    field: str | None = None
    add: str | None = None
    remove: str | None = None
    member: str | None = None
    score: float | None = None
    append: str | None = None
    element: str | None = None
    if_equal: bytes | None = None

    def operation(self) -> Operation:
        """The edit as an operation. Raises `BadRequest` unless the fields describe exactly one."""
        match {name: given for name, given in asdict(self).items() if given is not None}:
            case {"field": field, "set": text, **rest} if not rest:
                return Assign(Kind.HASH, {field.encode(): text.encode()})
            case {"member": member, "score": score, **rest} if not rest:
                return AddScores(((member.encode(), score + 0.0),))  # -0 becomes 0
            case {"set": text, **rest} if not rest:
                return SetText(text.encode(), "present", keeps_expiry=True)
            case {"set": text, "if_equal": expected, **rest} if not rest:
                return SetIfEqual(expected, SetText(text.encode(), keeps_expiry=True))
            case {"add": member, **rest} if not rest:
                return Add(Kind.SET, (member.encode(),))
            case {"append": text, **rest} if not rest:
                return PushElements((text.encode(),))
            case {"element": text, **rest} if not rest:
                return RemoveElements(text.encode(), 1)
            case given if len(given) == 1 and given.keys() <= _REMOVED_FROM.keys():
                [(name, removed)] = given.items()
                return Remove(_REMOVED_FROM[name], (removed.encode(),))
        raise BadRequest(
            "specify one of set, field, add, remove, member, append or element; or both field and"
            " set; or both member and score"
        )


class RedisWriteBatch(Struct, frozen=True, forbid_unknown_fields=True):
    """Keys to store, each with its `RedisWrite`. The answer is that of a bulk request."""

    writes: Annotated[list[tuple[bytes, Raw]], Meta(max_length=KEYS_MAX)]


def is_sorted_set(value: RedisValue) -> bool:
    """Whether a value is a sorted set: a dict whose values are float scores."""
    return isinstance(value, dict) and isinstance(next(iter(value.values()), None), float)


def redis_value_of(content: Content) -> RedisValue | None:
    """A key's content as a `RedisValue`; None if Redis has no such data type."""
    children = content.root.children
    match content.kind:
        case Kind.STRING:
            return content.root.text
        case Kind.SET:
            return sorted(children)
        case Kind.LIST:
            return ListElements(content.root.elements)
        case Kind.ZSET:
            return {name: score for score, name in content.root.members_by_score}
        case Kind.HASH:
            return {name: children[name].text for name in sorted(children)}
    return None
