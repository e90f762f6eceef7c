"""Creates, changes and removes users."""

from collections.abc import Callable
from typing import Final

from dynamo.api.password_checks import PasswordChecker
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.users.changes import UserChange, UserChanged, UserInfo, UserList
from dynamo.core.users.grant_warnings import warnings_about_user_change
from dynamo.core.users.passwords import (
    GENERATED_BYTES,
    SALT_BYTES,
    generate_password,
    hash_generated_password,
    is_generated,
)
from dynamo.errors import BadRequest
from dynamo.node.node import Node

_NONCE_BYTES: Final = 8


class UserAdmin:
    """Manages users. The methods raise what `UserRegistry` and `UserPublisher` raise."""

    def __init__(
        self, node: Node, passwords: PasswordChecker, secret_bytes: Callable[[int], bytes]
    ) -> None:
        self._registry = node.view.users
        self._properties = node.properties
        self._publisher = node.user_publisher
        self._passwords = passwords
        self._secret_bytes = secret_bytes

    def list_users(self) -> UserList:
        """All users."""
        return UserList(users=[user.info for _, user in sorted(self._registry.users.items())])

    def get_user(self, name: str) -> UserInfo:
        """One user."""
        return self._registry.user(name).info

    async def create(self, name: str, change: UserChange) -> UserChanged:
        """Make a user. It gets a generated password unless `change` has one."""
        shown, stored = await self._new_password(change)
        record = self._registry.creation_gossip_record(
            name, self._secret_bytes(_NONCE_BYTES), change, stored
        )
        return await self._publish(name, record, change, shown)

    async def change(self, name: str, change: UserChange) -> UserChanged:
        """Change a user."""
        if change == UserChange():
            raise BadRequest("the request does not specify any changes")
        is_wanted = change.generate_password or change.password is not None
        shown, stored = await self._new_password(change) if is_wanted else (None, None)
        return await self._publish(
            name, self._registry.change_gossip_record(name, change, stored), change, shown
        )

    async def remove(self, name: str) -> UserChanged:
        """Remove a user with its passwords and grants."""
        return await self._publish(
            name, self._registry.removal_gossip_record(name), UserChange(), None
        )

    async def _new_password(self, change: UserChange) -> tuple[str | None, bytes]:
        """Returns (the generated password, or None if `change` gives one; the hash to store)."""
        if change.password is None:
            password = generate_password(self._secret_bytes(GENERATED_BYTES))
            return password, hash_generated_password(password.encode())
        if change.generate_password:
            raise BadRequest("specify either password or generate_password")
        if is_generated(change.password):
            return None, hash_generated_password(change.password.encode())
        salt = self._secret_bytes(SALT_BYTES)
        return None, await self._passwords.slow_hash(change.password.encode(), salt)

    async def _publish(
        self, name: str, record: GossipRecord, change: UserChange, password: str | None
    ) -> UserChanged:
        unaware = await self._publisher.publish(record)
        user = self._registry.users.get(name)
        return UserChanged(
            user=user.info if user else None,
            password=password,
            unaware=list(unaware),
            warnings=warnings_about_user_change(
                change, user, self._properties.active_flag_by_type()
            )
            if user
            else [],
        )
