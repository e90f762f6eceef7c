"""The gossip record of one user, and how two versions of it are merged.

Administrators on two sides of a network split may change one user. No revocation may be lost then:

1. A removal wins over everything that was done to that user meanwhile.
2. A user that is made anew has a later generation, and inherits nothing from the earlier one.
3. Within a generation each entry (a grant, a password, the rate limit) is merged separately. The
   one that was changed more often wins, and after equally many changes a revocation does.
4. A grant without an entry counts as revoked after as many changes as the record's *floor*. Raising
   the floor therefore replaces the entries of revoked grants, and no outdated record restores them.
   It also overrides a concurrent new grant, so it is raised only while all nodes are up.
"""

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.core.cluster.gossip_records import USER, GossipRecord
from dynamo.errors import CodecError

_COUNT_MAX: Final = 2**47
_Count = Annotated[int, msgspec.Meta(ge=0, le=_COUNT_MAX)]

Name = tuple[str, ...]
"""The name of an entry: its kind, then whatever identifies it within that kind."""

GRANT: Final = "grant"
_FLOOR: Final[Name] = ("floor",)


class UserEntry(NamedTuple):
    """A grant, password or limit of a user, possibly revoked. The greater entry wins a merge."""

    changes: _Count = 0
    is_revoked: bool = True
    value: bytes = b""


class UserRecord(msgspec.Struct, frozen=True, array_like=True):
    """The gossip record for one user name, which is kept after the user is removed.

    Attributes:
        generation: how many users have had the name.
        is_removed: the last of them was removed.
        nonce: distinguishes users that were created concurrently under this name. The one with the
            greater nonce wins the merge.
        entries: by name, sorted.
    """

    generation: _Count = 0
    is_removed: bool = True
    nonce: bytes = b""
    entries: tuple[tuple[Name, UserEntry], ...] = ()

    @property
    def unrevoked_values(self) -> dict[Name, bytes]:
        """The values of the entries that are not revoked."""
        return {name: entry.value for name, entry in self.entries if not entry.is_revoked}

    def as_created(self, nonce: bytes) -> "UserRecord":
        """The record of a new user with this name, who inherits nothing from an earlier one."""
        return UserRecord(self.generation + 1, False, nonce)

    def as_removed(self) -> "UserRecord":
        """This user, removed."""
        return UserRecord(self.generation)

    def with_values(self, values: Mapping[Name, bytes | None]) -> "UserRecord":
        """This user with other values; None revokes an entry."""
        entries = dict(self.entries)
        for name, value in values.items():
            entries[name] = UserEntry(
                _entry(entries, name).changes + 1, value is None, value or b""
            )
        return replace(self, entries=tuple(sorted(entries.items())))

    def without_revoked_grants(self) -> "UserRecord":
        """This user, with a floor in place of the revoked grants."""
        entries = dict(self.entries)
        revoked = [name for name, entry in self.entries if _is_grant(name) and entry.is_revoked]
        if revoked:
            entries[_FLOOR] = max(_entry(entries, _FLOOR), *map(entries.pop, revoked))
        return replace(self, entries=tuple(sorted(entries.items())))

    def join(self, other: "UserRecord") -> "UserRecord":
        """Merge two versions of this record, by the rules at the top of this module."""
        if self._incarnation != other._incarnation:
            return max(self, other, key=lambda record: record._incarnation)
        ours = dict(self.entries)
        theirs = dict(other.entries)
        joined = {name: max(_entry(ours, name), _entry(theirs, name)) for name in ours | theirs}
        floor = joined.get(_FLOOR)
        kept = [
            (name, entry) for name, entry in joined.items() if entry != floor or not _is_grant(name)
        ]
        return replace(self, entries=tuple(sorted(kept)))

    @property
    def _incarnation(self) -> tuple[int, bool, bytes]:
        return self.generation, self.is_removed, self.nonce


def _is_grant(name: Name) -> bool:
    return name[:1] == (GRANT,)


def _entry(entries: Mapping[Name, UserEntry], name: Name) -> UserEntry:
    if name not in entries and _is_grant(name):
        name = _FLOOR
    return entries.get(name, UserEntry())


def user_gossip_record(name: str, record: UserRecord) -> GossipRecord:
    """Encode a user's record as a gossip record for gossip."""
    version = record.generation.to_bytes(6, "big")
    return GossipRecord(USER + name.encode(), version, msgspec.msgpack.encode(record))


def decode_user(gossip_record: GossipRecord) -> tuple[str, UserRecord]:
    """The inverse of `user_gossip_record`.

    Raises:
        CodecError: it is malformed.
    """
    try:
        return gossip_record.name[1:].decode(), msgspec.msgpack.decode(
            gossip_record.body, type=UserRecord
        )
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CodecError(f"invalid user record: {error!s:.100}") from error


def join_users(first: GossipRecord, second: GossipRecord) -> GossipRecord:
    """Merge two gossip records of one user name; raises as `decode_user`."""
    name, record = decode_user(first)
    return user_gossip_record(name, record.join(decode_user(second)[1]))
