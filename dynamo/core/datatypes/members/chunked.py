"""The children of a large collection's root, kept in two tries of chunks.

    trie      kind          key                                          value
    members   most          6 bytes of the name's hash, and the name     the `ContentNode`
              list          the name                                     the `ContentNode`
    index     sorted set    the score in 8 bytes that sort, and the name
              hash          the dot of an unconfirmed `Claim`, and the name
                            `_CONTESTED` and the name, if it has several

Hashing the names keeps the trie balanced, and makes the cursor of a scan a number. The index trie
is derived from the members, so a join of siblings merges only the members.
"""

import math
import struct
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from hashlib import blake2b
from itertools import takewhile
from typing import Final

import msgspec

from dynamo.core.chunks import trie
from dynamo.core.chunks.edits import edit_trie_in_steps
from dynamo.core.chunks.heads import TrieRoots
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.content import Children, Claim, ContentNode, Kind
from dynamo.core.datatypes.members.queries import SELECTED_MAX
from dynamo.core.ids import Actor
from dynamo.errors import BadRequest, ChunksMissing, CodecError

HASHED_KINDS: Final = frozenset({Kind.HASH, Kind.SET, Kind.GSET, Kind.MAP, Kind.ZSET})
HASH_BYTES: Final = 6
"""The length of the hash of a member's name, which is also the scan cursor.

Six bytes are exact as a double, the number type of Lua and JavaScript.
"""

SCORE_BYTES: Final = 8
NAMED_MAX: Final = 30_000

_CHANGE_STEPS: Final = 10
# The most members held in memory that `first_or_last_element_name` scans. With more, it first
# writes them to chunks.
_SCANNED_MEMBERS_MAX: Final = 128
_CLAIMED = b"\0"
_CONTESTED = b"\1"
_DOUBLE: Final = struct.Struct(">d")
_SIGN = 2**63
_ALL_BITS = 2**64 - 1
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ContentNode).decode


class ChunkedMembers(MutableMapping[bytes, ContentNode]):
    """Maps a large collection's member names to nodes. All but iteration takes logarithmic time.

    A member's `ContentNode` that was looked up may be changed in place, until `trie_roots` is read.

    Without a `ChunkWorkspace` to load chunks from, it is an *outline*: it has a length, but lookups
    raise `ChunksMissing`.

    Attributes:
        grown: the encoding of the largest member that has grown, for checking the size limit.
        held_bytes: the stored size of the members that were looked up since the last `flush`.
    """

    grown = b""
    held_bytes = 0
    _is_all_loaded = False

    def __init__(
        self, kind: Kind, tries: TrieRoots, workspace: ChunkWorkspace | None = None
    ) -> None:
        self.kind = kind
        self._tries = tries
        self._workspace = workspace
        self._count = trie.count_items(tries.members)
        self._open: dict[bytes, ContentNode | None] = {}
        # The trie key and stored value of each member that was looked up.
        self._stored: dict[bytes, tuple[bytes, bytes | None]] = {}
        # For a list: how many stored elements are known to be in `_open` already, counted from its
        # head and from its tail.
        self._loaded_counts_at_ends = [0, 0]

    @property
    def lacks_chunk_source(self) -> bool:
        """Whether only the member count is known, as there is no workspace to load chunks from."""
        return self._workspace is None

    @property
    def workspace(self) -> ChunkWorkspace:
        """The workspace that loads the chunks. Raises `ChunksMissing` if there is none."""
        if self._workspace is None:
            raise ChunksMissing
        return self._workspace

    @property
    def trie_roots(self) -> TrieRoots:
        """The trie roots, after writing all pending changes to new chunks."""
        if self._open:
            self.flush()
        return self._tries

    def flush(self) -> None:
        """Write all changes so far into new chunks, and release the members that were looked up."""
        if self._open:
            for _ in self.flush_in_steps():
                pass

    def copy(self) -> "ChunkedMembers":
        """An independent copy, which shares the immutable chunks."""
        return ChunkedMembers(self.kind, self.trie_roots, self._workspace)

    def fill(self, children: Children) -> None:
        """Give an empty collection its members."""
        self._open, self._count = dict(children), len(children)
        self._tries = self.trie_roots

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: object) -> bool:
        return isinstance(name, bytes) and self._load_member(name) is not None

    def __getitem__(self, name: bytes) -> ContentNode:
        if (node := self._load_member(name)) is None:
            raise KeyError(name)
        return node

    def __setitem__(self, name: bytes, node: ContentNode) -> None:
        if self._load_member(name) is None:
            self._count += 1
        self._open[name] = node

    def __delitem__(self, name: bytes) -> None:
        if self._load_member(name) is None:
            raise KeyError(name)
        self._open[name] = None
        self._count -= 1

    def __iter__(self) -> Iterator[bytes]:
        return map(self.member_name_in, self.trie_keys())

    def trie_key_of(self, name: bytes) -> bytes:
        """The key of a member in its trie."""
        if self.kind not in HASHED_KINDS:
            return name
        return blake2b(name, digest_size=HASH_BYTES).digest() + name

    def member_name_in(self, key: bytes) -> bytes:
        """The inverse of `trie_key_of`."""
        return key[HASH_BYTES:] if self.kind in HASHED_KINDS else key

    def announce_lookups(self, names: Iterable[bytes]) -> None:
        """Tell the chunk source which members will be looked up next, so it can prefetch them."""
        if self._workspace is not None:
            self._workspace.announce_lookups(self._tries.members, map(self.trie_key_of, names))

    def trie_keys(self, rank: int = 0) -> Iterator[bytes]:
        """Yield the members' trie keys in order, skipping the first `rank` members."""
        return (key for key, _ in trie.items_from(self.workspace, self.trie_roots.members, rank))

    def members_from(self, rank: int) -> Iterator[tuple[bytes, ContentNode]]:
        """Yield (name, copy of the member) in trie order, skipping the first `rank` members."""
        for key, value in trie.items_from(self.workspace, self.trie_roots.members, rank):
            yield self.member_name_in(key), decode_member(value)

    def first_or_last_element_name(self, *, at_end: bool) -> bytes:
        """The name of the first element of a non-empty list, or of the last with `at_end`.

        Unlike access by rank, this needs no `flush`, so a series of pushes and pops builds new
        chunks only once.
        """
        if len(self._open) > _SCANNED_MEMBERS_MAX:
            self.flush()
        names = [name for name, node in self._open.items() if node is not None]
        count = trie.count_items(root := self._tries.members)
        while (skipped := self._loaded_counts_at_ends[at_end]) < count:
            rank = count - 1 - skipped if at_end else skipped
            name, _ = next(trie.items_from(self.workspace, root, rank))
            if name not in self._open:
                names.append(name)
                break
            self._loaded_counts_at_ends[at_end] += 1
        return max(names) if at_end else min(names)

    def names_in_index(self, prefix: bytes) -> list[bytes]:
        """The members whose keys in the index trie start with `prefix`, by name."""
        workspace = self.workspace
        index = self.trie_roots.index
        items = trie.items_from(workspace, index, trie.count_keys_below(workspace, index, prefix))
        found = takewhile(lambda item: item[0].startswith(prefix), items)
        return [key[len(prefix) :] for key, _ in found]

    def _load_member(self, name: bytes) -> ContentNode | None:
        """Look up a member, and cache it decoded so that it can be changed in place."""
        if len(self._open) >= NAMED_MAX and name not in self._open:
            self._load_all()
        if not (self._is_all_loaded or name in self._open):
            value = trie.value_at(
                self.workspace, self._tries.members, key := self.trie_key_of(name)
            )
            self._open[name] = None if value is None else decode_member(value)
            self._stored[name] = key, value
            self.held_bytes += len(key) + len(value or b"")
        return self._open.get(name)

    def _load_all(self) -> None:
        """Decode all members, so that further lookups are cheap. Refused if there are too many."""
        if self._is_all_loaded or trie.count_items(self._tries.members) > SELECTED_MAX:
            raise _too_many_names()
        opened: dict[bytes, ContentNode | None] = {
            name: member for name, member in self._open.items() if member
        }
        for key, value in trie.items_from(self.workspace, self._tries.members):
            name = self.member_name_in(key)
            opened[name] = self._open[name] if name in self._open else decode_member(value)
            self._stored[name] = key, value
        self._open = opened
        self._is_all_loaded = True

    def flush_in_steps(self) -> Iterator[None]:
        """Write all changes to new chunks like `flush`, yielding wherever the work can pause."""
        workspace = self.workspace
        tries = self._tries
        members: dict[bytes, bytes | None] = {}
        index: dict[bytes, bytes | None] = {}
        for name, node in self._open.items():
            key, old = self._stored.get(name) or (self.trie_key_of(name), None)
            if (new := None if node is None else _encode(node)) != old:
                workspace.steps += _CHANGE_STEPS
                yield
                members[key] = new
                if new and len(new) > max(len(old or b""), len(self.grown)):
                    self.grown = new
                before = self._index_keys(name, decode_member(old)) if old else []
                after = self._index_keys(name, node) if node else []
                if before != after:
                    index |= dict.fromkeys(before) | dict.fromkeys(after, b"")
        new_members = yield from edit_trie_in_steps(workspace, tries.members, members)
        new_index = yield from edit_trie_in_steps(workspace, tries.index, index)
        self._tries = TrieRoots(new_members, new_index, tries.origin)
        self._open = {}
        self._stored = {}
        self._is_all_loaded = False
        self.held_bytes = 0
        self._loaded_counts_at_ends = [0, 0]

    def _index_keys(self, name: bytes, node: ContentNode) -> list[bytes]:
        if self.kind is Kind.ZSET:
            return [encode_sortable_score(node.score) + name]
        pending = [
            entry for entry in node.entries if type(entry) is Claim and not entry.is_confirmed
        ]
        keys = [_claim_prefix(claim.actor, claim.counter) + name for claim in pending]
        return [*keys, _CONTESTED + name] if len(keys) > 1 else keys


def is_named_count_within_limit(count: int, size: int) -> bool:
    """Whether a request that names `count` members is within `NAMED_MAX`.

    If it is not, and the key's member count `size` exceeds `SELECTED_MAX`, this raises
    `BadRequest`.
    """
    if count > NAMED_MAX and size > SELECTED_MAX:
        raise _too_many_names()
    return count <= NAMED_MAX


def _too_many_names() -> BadRequest:
    return BadRequest(
        f"a single request cannot access more than {NAMED_MAX} members of a large key; split it"
        " into several requests"
    )


def as_chunked(children: Children, kind: Kind, workspace: ChunkWorkspace) -> ChunkedMembers:
    """A chunked copy of the children, whether or not they are chunked already."""
    if type(children) is ChunkedMembers:
        return children.copy()
    members = ChunkedMembers(
        kind, TrieRoots(origin=lowest_dot_in_tree(ContentNode((), children))), workspace
    )
    members.fill(children)
    return members


def is_chunked(root: ContentNode) -> bool:
    """Whether the children of a node are in chunks."""
    return type(root.children) is ChunkedMembers


def lacks_chunk_source(root: ContentNode) -> bool:
    """Whether a node's children are chunked, with no workspace to read chunks from."""
    return type(root.children) is ChunkedMembers and root.children.lacks_chunk_source


def lowest_dot_in_tree(root: ContentNode) -> tuple[Actor, int] | None:
    """The dot with the lowest counter among a tree's entries; None if it has no entries.

    For a large collection, this is the dot that was recorded when the collection was chunked.
    """
    if type(root.children) is ChunkedMembers:
        return root.children.trie_roots.origin
    return min(root.dots, key=lambda dot: dot[::-1], default=None)


def children_with_possible_claims(
    root: ContentNode, dot: tuple[Actor, int] | None = None
) -> Mapping[bytes, ContentNode]:
    """The children that may hold an unconfirmed conditional write (`Claim`) with this dot.

    If `dot` is None, returns the children that may hold several unconfirmed claims. The result may
    include other children too.
    """
    if type(members := root.children) is not ChunkedMembers:
        return members
    prefix = _claim_prefix(*dot) if dot else _CONTESTED
    names = [] if members.kind is Kind.ZSET else members.names_in_index(prefix)
    return {name: members[name] for name in names if name in members}


def decode_member(value: bytes) -> ContentNode:
    """Decode a member stored in a leaf chunk. It raises only `CodecError`."""
    try:
        return _decode(value)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"invalid collection member: {error}") from error


def encode_sortable_score(score: float) -> bytes:
    """Bytes that sort as the scores do; the same for 0 and -0."""
    bits = int.from_bytes(_DOUBLE.pack(score + 0.0))
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(SCORE_BYTES)


def decode_index_score(key: bytes) -> float:
    """The score with which a key of the index begins. It raises only `CodecError`."""
    bits = int.from_bytes(key[:SCORE_BYTES])
    score: float = _DOUBLE.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL_BITS)).to_bytes(8))[0]
    if math.isnan(score):
        raise CodecError("sorted set index contains a score that is not a number")
    return score


def _claim_prefix(actor: Actor, counter: int) -> bytes:
    return _CLAIMED + _encode((actor, counter))
