"""All copies of one key side by side, and their merge.

A node sends an excerpt of each copy: all of its clock, but only the beginning of large values. So
the merge is the one that a read would make, and the report stays small whatever the key holds.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import reduce
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from dynamo.core.chunks.workspace import ChunkSource, ChunkWorkspace
from dynamo.core.cluster.preference_list import Route
from dynamo.core.conditional_order import without_superseded
from dynamo.core.datatypes.as_objects import render_value
from dynamo.core.datatypes.content import Content, ContentNode
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.members.order import member_order_of
from dynamo.core.datatypes.merging.overlay import combine_incarnations, visible_incarnations
from dynamo.core.datatypes.versions import decode_version, pack
from dynamo.core.encoding.codec import (
    clock_of,
    decode_siblings,
    decode_value,
    encode_context,
    stamp_of,
    uncompressed_bytes,
)
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot, NodeId
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.receipts import version_tag
from dynamo.core.reports.dots import ActorNames, ActorOwners, NamedDot
from dynamo.core.reports.fields import Whole
from dynamo.core.values import TOUCH_TYPE, Value
from dynamo.core.versioning.siblings import EMPTY, Encoded, Siblings
from dynamo.core.versioning.stamps import winning_stamps
from dynamo.errors import NotReady

EXCERPT_BYTES_MAX: Final = 256 * 1024
"""The size limit of one copy's excerpt, divided equally among its siblings."""

_MEMBER_BYTES: Final = 256  # charged per member, so an excerpt has at most about 1,000
_BEGINNING_BYTES: Final = 2048
_TYPE_CHARS_MAX: Final = 200


class Sibling(Struct, frozen=True, kw_only=True, rename={"body": "body_base64"}):
    """One of a key's values.

    Attributes:
        deleted: Whether this is a tombstone.
        expires_in_ms: The remaining TTL. It is 0 if the value has expired, and null if it never
            expires.
        size_bytes: The size of the complete body.
        is_whole: False if the body is truncated.
        has_metadata: False if a truncated value's metadata is too large too, and is omitted.
        links: The bucket, key and tag of each link.
        datatype: The name of the data type, or empty for a plain object. For a data type, the body
            contains its value.
        stamp: A hexadecimal stamp that orders writes in an ordered Redis database. Only the value
            with a key's highest stamp is used.
        members: The total number of members in a large collection, if the body contains only the
            first ones.
        named_dot: The write that created this value.
        is_kept_as_sibling: False if a newer concurrent write can hide this value, as it can hide an
            overwrite in a bucket with the default conflict policy.
    """

    deleted: bool
    modified_at_ms: int
    expires_in_ms: Whole | None = None
    size_bytes: Whole
    is_whole: bool
    body: bytes
    content_type: str
    content_encoding: str
    meta: Sequence[tuple[str, str]]
    indexes: Sequence[tuple[str, str]]
    links: Sequence[Sequence[str]]
    datatype: str = ""
    stamp: Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")] = ""
    members: Whole | None = None
    named_dot: NamedDot | None = None
    is_kept_as_sibling: bool = False
    has_metadata: bool = False


class _ClockEntry(Struct, frozen=True, array_like=True):
    actor: Annotated[bytes, Meta(min_length=ACTOR_BYTES, max_length=ACTOR_BYTES)]
    counter: Whole
    newest_first: Sequence[Sibling]

    def __post_init__(self) -> None:
        if self.counter < max(len(self.newest_first), 1):
            raise ValueError("more values than writes")


class CopyExcerpt(Struct, frozen=True):
    """A node's copy of a key, or a hint for another node, with large values truncated.

    `hidden` has the dots of the conditional writes that have been superseded.
    """

    hint_for: NodeId | None
    version: str
    entries: Sequence[_ClockEntry]
    hidden: Sequence[tuple[bytes, int]] = ()

    def state(self) -> Siblings:
        """The state with empty values, which is all that a merge needs."""
        return Siblings(
            entries={
                Actor(entry.actor): (entry.counter, (b"",) * len(entry.newest_first))
                for entry in self.entries
            }
        )

    def siblings(self) -> dict[Dot, Sibling]:
        """The values and tombstones by their dots, without touches (markers of TTL changes)."""
        return {
            Dot(Actor(entry.actor), entry.counter - age): sibling
            for entry in self.entries
            for age, sibling in enumerate(entry.newest_first)
            if not (sibling.deleted and sibling.content_type == TOUCH_TYPE)
        }


class Copy(Struct, frozen=True, kw_only=True):
    """One node's copy of a key, stored either for itself or on behalf of another node.

    Attributes:
        role: The node's role for this key. A `newcomer` is still receiving the partition, and a
            `former` replica has not handed it off yet.
        asked: Whether the node currently receives requests for the key, as a primary or a stand-in.
            Otherwise, it only retains data that it received earlier.
        standing: How up to date the copy is. It is `newest` if no other copy contains additional
            writes, and `unknown` if the node did not respond.
        version: A hash of the copy's clock, as in request traces. Copies with equal versions are
            identical.
        values: The number of siblings, excluding tombstones.
        modified_at_ms: The time at which the newest value or tombstone was written.
        clock: The copy's vector clock.
        dots: The dots of the copy's values and tombstones.
    """

    node: NodeId
    role: Literal["primary", "newcomer", "stand-in", "former"]
    stands_in_for: NodeId | None
    asked: bool
    standing: Literal["newest", "behind", "missing", "unknown"]
    version: str = ""
    values: int = 0
    modified_at_ms: int | None = None
    clock: Sequence[NamedDot] = ()
    dots: Sequence[NamedDot] = ()


class KeyCopies(Struct, frozen=True, kw_only=True):
    """All copies of a key, and the result of merging them.

    Attributes:
        hash: The key's hash in hexadecimal, or that of its group. Its leading bits determine the
            partition.
        copies: The copy on each primary, in order, followed by the copies on that primary's
            stand-ins.
        siblings: The siblings that remain after merging all copies, newest first. With the default
            conflict policy, overwrites that have lost to a newer one are omitted.
        allow_mult: Whether reads return all of `siblings`, rather than only the first. This is true
            with the conflict policies `causal` and `siblings`.
        context: The `X-Riak-Vclock` value that a write must send to replace all siblings. If no
            copy was found, it is null, except with the default conflict policy.
        clock: The merged vector clock, which all siblings share. It is empty if no copy was found.
        n_val: The number of replicas in the key's bucket.
        conflict_policy: The bucket's property of this name.
        datatype: The data type of the bucket's keys, or empty if it has none.
        default_ttl_s: The bucket's default TTL, or 0 if it has none.
        is_ordered: Whether the bucket is an ordered Redis database.
        group: The key's group, or null if its type has no `group_separator`.
    """

    hash: str
    partition: int
    copies: Sequence[Copy]
    siblings: Sequence[Sibling]
    allow_mult: bool
    context: bytes | None
    clock: Sequence[NamedDot] = ()
    n_val: int = 0
    conflict_policy: str = ""
    datatype: str = ""
    default_ttl_s: float = 0
    is_ordered: bool = False
    group: str | None = None


def summarize_copy(
    encoded: bytes, now_ms: int, hint_for: NodeId | None = None, chunks: ChunkSource | None = None
) -> CopyExcerpt:
    """Summarise one copy of a key for a report. Expiry is judged at the given cluster time.

    Raises:
        CodecError: it is malformed.
    """
    state = decode_siblings(encoded)
    bytes_max = EXCERPT_BYTES_MAX // max(len(state), 1)
    touched = dict(values_with_expiry(state))
    siblings: dict[Actor, list[Sibling]] = {actor: [] for actor in state.entries}
    for dot, data in state.dots():
        value = touched.get(dot) or decode_value(data)
        siblings[dot.actor].append(_sibling(value, data, bytes_max, now_ms, chunks))
    entries = [
        _ClockEntry(actor, seen, siblings[actor]) for actor, seen in state.version_vector().items()
    ]
    left = dict(without_superseded(state, state.dots()))
    hidden = [dot for dot, _ in state.dots() if dot not in left]
    return CopyExcerpt(hint_for, version_tag(clock_of(encoded)), entries, hidden)


def _first_members(
    value: Value, now_ms: int, bytes_max: int, chunks: ChunkSource | None
) -> Content | None:
    """A large collection cut to its first members; None if they cannot be read at once."""
    with suppress(NotReady):
        incarnations = decode_version(
            value, None if chunks is None else ChunkWorkspace(chunks)
        ).incarnations
        content = (
            combine_incarnations(visible_incarnations(incarnations, now_ms, now_ms))
            or incarnations[-1]
        )
        first = {}
        for name, member in member_order_of(content.root, content.kind).members_from(0):
            first[name] = member
            if (bytes_max := bytes_max - len(name) - len(pack(member)) - _MEMBER_BYTES) < 0:
                break
        return Content(content.kind, ContentNode((), first))
    return None


def _sibling(
    value: Value, data: Encoded, bytes_max: int, now_ms: int, chunks: ChunkSource | None
) -> Sibling:
    members = None
    size_bytes = uncompressed_bytes(data)
    datatype = ""
    if value.datatype_state and (incarnations := decode_version(value).incarnations):
        content = (
            combine_incarnations(visible_incarnations(incarnations, now_ms, now_ms))
            or incarnations[-1]
        )
        if is_chunked(content.root):
            members = len(content.root.children)
            content = _first_members(value, now_ms, bytes_max, chunks) or content
        value = render_value(value, content)
        if not is_chunked(content.root) and members == len(content.root.children):
            members = None
        size_bytes = len(value.body)
        datatype = content.kind.value
    is_whole = size_bytes <= bytes_max and members is None
    has_metadata = size_bytes - len(value.body) <= bytes_max
    chars_max = None if has_metadata else _TYPE_CHARS_MAX
    links = value.links if has_metadata else ()
    return Sibling(
        deleted=value.deleted,
        modified_at_ms=value.modified_at_ms,
        expires_in_ms=None if value.deleted else value.left_ms(now_ms),
        size_bytes=len(value.body),
        is_whole=is_whole,
        body=value.body if is_whole else value.body[: min(bytes_max, _BEGINNING_BYTES)],
        content_type=value.content_type[:chars_max],
        content_encoding=value.content_encoding[:chars_max],
        meta=value.meta if has_metadata else (),
        indexes=value.indexes if has_metadata else (),
        links=[[name.decode("utf-8", "surrogateescape") for name in link] for link in links],
        datatype=datatype,
        members=members,
        stamp=stamp_of(data).hex(),
        is_kept_as_sibling=value.is_kept_as_sibling,
        has_metadata=has_metadata,
    )


def compare_copies(
    held: Mapping[NodeId, Sequence[CopyExcerpt] | None],
    route: Route,
    conflicts: Conflicts,
    origins: ActorOwners,
    *,
    key_hash: int,
    partition: int,
) -> KeyCopies:
    """Merge what the nodes hold (None: no answer), and compare each copy with the merge."""
    excerpts = {
        (node, excerpt.hint_for): excerpt for node, some in held.items() for excerpt in some or ()
    }
    merged = reduce(Siblings.merge, (excerpt.state() for excerpt in excerpts.values()), EMPTY)
    names = ActorNames(merged.entries, origins)
    # Put up-to-date copies last, so that their values win below: they have all TTL changes.
    ordered = sorted(
        excerpts.values(), key=lambda excerpt: excerpt.state().clock().covers(merged.clock())
    )
    known = {dot: value for excerpt in ordered for dot, value in excerpt.siblings().items()}
    stamps = {dot: bytes.fromhex(known[dot].stamp) for dot, _ in merged.dots() if dot in known}
    highest = winning_stamps(stamps.values())
    hidden = {dot for excerpt in ordered for dot in excerpt.hidden}
    live = [dot for dot, stamp in stamps.items() if stamp in highest and dot not in hidden]
    dots = sorted(live, key=lambda dot: (known[dot].modified_at_ms, dot), reverse=True)
    is_causal = conflicts is Conflicts.CAUSAL
    if is_causal:
        dots = _without_beaten_overwrites(dots, known)
    rank = {node: index for index, node in enumerate(route.preference.primaries)}
    asked_slots: list[tuple[NodeId, NodeId | None]] = [
        *((node, None) for node in rank),
        *route.slots,
    ]

    def copy(node: NodeId, target: NodeId | None) -> Copy:
        role = _role(node, target, route)
        asked = (node, target) in asked_slots
        excerpt = excerpts.get((node, target))
        if excerpt is None:
            absent: Final = "unknown" if held.get(node) is None else "missing"
            return Copy(node=node, role=role, stands_in_for=target, asked=asked, standing=absent)
        values = excerpt.siblings().values()
        return Copy(
            node=node,
            role=role,
            stands_in_for=target,
            asked=asked,
            standing="newest" if excerpt.state().clock().covers(merged.clock()) else "behind",
            version=excerpt.version,
            values=sum(not value.deleted for value in values),
            modified_at_ms=max((value.modified_at_ms for value in values), default=None),
            clock=names.name_clock(excerpt.state().version_vector()),
            dots=list(map(names.name_dot, excerpt.siblings())),
        )

    copies = [copy(node, target) for node, target in dict.fromkeys([*asked_slots, *excerpts])]
    return KeyCopies(
        hash=f"{key_hash:016x}",
        partition=partition,
        copies=sorted(
            copies, key=lambda copy: rank.get(copy.stands_in_for or copy.node, len(rank))
        ),
        siblings=[replace(known[dot], named_dot=names.name_dot(dot)) for dot in dots],
        clock=names.name_clock(merged.version_vector()),
        allow_mult=is_causal or conflicts is Conflicts.SIBLINGS,
        context=encode_context(merged.context()),
    )


def _without_beaten_overwrites(newest_first: list[Dot], known: Mapping[Dot, Sibling]) -> list[Dot]:
    """The dots that a read shows with the default policy; see `objects/overwrites.py`."""
    overwrites = [
        dot for dot in newest_first if not (known[dot].is_kept_as_sibling or known[dot].datatype)
    ]
    beaten = set(overwrites[1:])
    return [dot for dot in newest_first if dot not in beaten]


def _role(
    node: NodeId, hint_for: NodeId | None, route: Route
) -> Literal["primary", "newcomer", "stand-in", "former"]:
    if hint_for is not None:
        return "stand-in"
    if node in route.preference.joining_replicas:
        return "newcomer"
    return "primary" if node in route.preference.primaries else "former"
