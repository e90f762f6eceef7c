"""The users that a node knows: their grants for checking requests, and changes to them."""

import re
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.users.changes import UserChange, UserInfo
from dynamo.core.users.channels import ChannelGrants
from dynamo.core.users.passwords import LOCAL_ADMIN
from dynamo.core.users.permissions import (
    ANY,
    OF_CHANNELS,
    OF_CLUSTER,
    OF_TYPES,
    Grant,
    Permission,
    Scope,
    describe_scope,
)
from dynamo.core.users.records import GRANT, Name, UserRecord, decode_user, user_gossip_record
from dynamo.errors import BadRequest, UnknownUser

NAMES_MAX: Final = 2048
"""The most user names. Removed users count too, since their records are kept."""

USER_BYTES_MAX: Final = 32 * 2**10
ALL_BYTES_MAX: Final = 4 * 2**20
"""The limits on the grants in use, for one user and for all users."""

HISTORY_FACTOR: Final = 3
"""How many times larger the records may be with their revoked grants.

Two diverged records of that size still fit into one gossip record.
"""

_REVOKED_BYTES_MAX: Final = 16 * 2**10

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
_PERMISSIONS: Final = frozenset(Permission)

_PASSWORD: Final[Name] = ("password",)
_OLD_PASSWORD: Final[Name] = ("old password",)
_RATE: Final[Name] = ("requests_per_s",)


class User:
    """A user that exists.

    Attributes:
        passwords: their hashes; the current one first.
        channels: the channels that the user may use.
        info: the name, grants and rate limit.
    """

    def __init__(self, name: str, record: UserRecord) -> None:
        held = record.unrevoked_values
        grants = [
            Grant(Permission(entry[1]), *entry[2:])
            for entry in held
            if len(entry) == 4 and entry[0] == GRANT and entry[1] in _PERMISSIONS
        ]
        self.passwords = [held[entry] for entry in (_PASSWORD, _OLD_PASSWORD) if entry in held]
        self.info = UserInfo(
            name=name,
            grants=grants,
            requests_per_s=int.from_bytes(held.get(_RATE, b"")[:4], "big"),
            has_old_password=_OLD_PASSWORD in held,
        )
        self.channels = ChannelGrants.from_grants(grants)
        self._grants = {(grant.permission, grant.scope) for grant in grants}

    def has_permission(self, permission: Permission, scope: Scope) -> bool:
        """Whether a grant covers this permission on this scope."""
        granted = self._grants
        return (
            (permission, scope) in granted
            or (permission, (scope[0], b"")) in granted
            or (permission, ANY) in granted
        )


class UserRegistry:
    """All users, built from their gossip records.

    Attributes:
        users: the existing users, by name.
    """

    def __init__(self, may_compact: Callable[[], bool] = lambda: False) -> None:
        """`may_compact` returns whether revoked grants may be dropped now (see `records.py`)."""
        self._may_compact = may_compact
        self._used_bytes: dict[str, int] = {}
        self.users: dict[str, User] = {}
        self._records: dict[str, UserRecord] = {}
        self._sizes_bytes: dict[str, int] = {}

    def apply(self, gossip_record: GossipRecord) -> None:
        """Apply the newest gossip record of a user.

        Raises:
            CodecError: it is malformed; nothing has changed.
        """
        name, record = decode_user(gossip_record)
        self._records[name] = record
        self._sizes_bytes[name] = len(gossip_record.body)
        self._used_bytes[name] = _used_bytes(name, record)
        if record.is_removed:
            self.users.pop(name, None)
        else:
            self.users[name] = User(name, record)

    def user(self, name: str) -> User:
        """The user with this name.

        Raises:
            UnknownUser: there is none.
        """
        if name not in self.users:
            # config/install/logins.sh tells these two cases apart by their wording.
            reason = "it was removed" if name in self._records else "it has never been added"
            raise UnknownUser(f"user {name!r:.80} does not exist: {reason}")
        return self.users[name]

    def creation_gossip_record(
        self, name: str, nonce: bytes, change: UserChange, password: bytes
    ) -> GossipRecord:
        """The gossip record to gossip that creates a user; `password` is already hashed.

        Raises:
            BadRequest: the name is taken or not valid, there are too many, or `change` is invalid.
        """
        if not _NAME.fullmatch(name) or name == LOCAL_ADMIN:
            raise BadRequest(
                f"invalid username {name!r:.80}: it must consist of at most 64 letters, digits and"
                f" _.@-, must start with a letter or digit, and cannot be {LOCAL_ADMIN}"
            )
        if name in self.users:
            raise BadRequest(f"user {name} already exists")
        if name not in self._records and len(self._records) >= NAMES_MAX:
            raise BadRequest(
                f"the limit of {NAMES_MAX} usernames has been reached: reuse the name of a removed"
                " user"
            )
        record = self._records.get(name, UserRecord()).as_created(nonce)
        return self._changed_user_gossip_record(name, record, change, password)

    def change_gossip_record(
        self, name: str, change: UserChange, password: bytes | None
    ) -> GossipRecord:
        """The record to gossip that changes a user; `password` is the hash of a new one, if any.

        Raises:
            BadRequest: there is no such user, or a part of the change would have no effect.
        """
        self.user(name)
        return self._changed_user_gossip_record(name, self._records[name], change, password)

    def removal_gossip_record(self, name: str) -> GossipRecord:
        """The record to gossip that removes a user. Raises `UnknownUser` if there is none."""
        self.user(name)
        return user_gossip_record(name, self._records[name].as_removed())

    def _changed_user_gossip_record(
        self, name: str, record: UserRecord, change: UserChange, password: bytes | None
    ) -> GossipRecord:
        held = record.unrevoked_values
        values: dict[Name, bytes | None] = {_entry_of(grant): b"" for grant in change.grant}
        for grant in change.revoke:
            # Only an exact grant can be revoked, not a part of a wider one.
            if _entry_of(grant) not in held:
                on = describe_scope(grant.scope)
                raise BadRequest(
                    f"{name} has no {grant.permission} grant that exactly matches {on}"
                )
            values[_entry_of(grant)] = None
        if change.keep_old_password and (password is None or change.drop_old_password):
            raise BadRequest(
                "keep_old_password requires a new password and cannot be combined with"
                " drop_old_password"
            )
        if change.keep_old_password and _OLD_PASSWORD in held:
            raise BadRequest(
                f"{name} already has two passwords, and clients may be using either. If all clients"
                " use the newer one, drop the old one first (--drop-old); if the newer one is lost,"
                " first set the password that is in use again (--choose)"
            )
        if password is not None:
            values[_PASSWORD] = password
        if password is not None or change.drop_old_password:
            values[_OLD_PASSWORD] = held.get(_PASSWORD) if change.keep_old_password else None
        if change.requests_per_s is not None:
            values[_RATE] = change.requests_per_s.to_bytes(4, "big")
        record = record.with_values(values)
        gossip_record = user_gossip_record(name, record)
        used_bytes = _used_bytes(name, record)
        is_crowded = sum(self._sizes_bytes.values()) > 2 * ALL_BYTES_MAX
        if (
            is_crowded or len(gossip_record.body) - used_bytes > _REVOKED_BYTES_MAX
        ) and self._may_compact():
            gossip_record = user_gossip_record(name, record.without_revoked_grants())
        if change.grant:  # only new grants are size-checked, so that revoking always works
            self._check_size(name, used_bytes, len(gossip_record.body))
        return gossip_record

    def _check_size(self, name: str, used_bytes: int, size_bytes: int) -> None:
        if _usage(used_bytes, self._used_bytes | {name: used_bytes}) > 1:
            raise BadRequest(
                f"grants cannot exceed {USER_BYTES_MAX} bytes per user or {ALL_BYTES_MAX} bytes in"
                " total: grant on bucket types instead of buckets"
            )
        if _usage(size_bytes, self._sizes_bytes | {name: size_bytes}) > HISTORY_FACTOR:
            raise BadRequest(
                "too many revoked grants are stored: start or remove the nodes that are down, and"
                " try again"
            )

    def name_usage(self) -> float:
        """The used fraction of the lifetime limit on usernames."""
        return len(self._records) / NAMES_MAX

    def grant_usage(self) -> float:
        """The used fraction of the nearest limit on the grants in use."""
        return _usage(max(self._used_bytes.values(), default=0), self._used_bytes)

    def history_usage(self) -> float:
        """The used fraction of the nearest limit that includes revoked grants."""
        sizes = self._sizes_bytes
        return _usage(max(sizes.values(), default=0), sizes) / HISTORY_FACTOR


def _usage(user_bytes: int, bytes_by_user: Mapping[str, int]) -> float:
    return max(user_bytes / USER_BYTES_MAX, sum(bytes_by_user.values()) / ALL_BYTES_MAX)


def _used_bytes(name: str, record: UserRecord) -> int:
    return len(user_gossip_record(name, record.without_revoked_grants()).body)


def _entry_of(grant: Grant) -> Name:
    if grant.bucket and not grant.bucket_type:
        raise BadRequest("a grant on a bucket requires a bucket type, such as default")
    if grant.bucket_type and grant.permission in OF_CLUSTER:
        raise BadRequest(f"{grant.permission} can be granted only on `any`")
    if grant.bucket and grant.permission in OF_TYPES:
        raise BadRequest(f"{grant.permission} can be granted only on a bucket type or on `any`")
    is_on_channels = grant.scope[0] in (b"", REDIS_TYPE) and "*" not in grant.bucket[:-1]
    if grant.permission in OF_CHANNELS and not is_on_channels:
        raise BadRequest(
            f"{grant.permission} must be granted on `redis` (all channels), `redis CHANNEL` or"
            " `redis 'PREFIX*'`"
        )
    return GRANT, grant.permission.value, grant.bucket_type, grant.bucket
