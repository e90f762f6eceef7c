"""The requests and responses of user administration."""

from typing import Annotated, Final

import msgspec

from dynamo.core.users.passwords import CHOSEN_CHARS_MAX, CHOSEN_CHARS_MIN
from dynamo.core.users.permissions import Grant

RATE_MAX: Final = 10**9

_Chosen = Annotated[str, msgspec.Meta(min_length=CHOSEN_CHARS_MIN, max_length=CHOSEN_CHARS_MAX)]
_Grants = Annotated[list[Grant], msgspec.Meta(max_length=1024)]


class UserChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Changes to a user, which are applied together.

    Attributes:
        password: The new password. If it is omitted for a new user, a password is generated.
        generate_password: Generate a new password. It is shown only once, in the response.
        keep_old_password: Keep the current password valid in addition to the new one. This is
            rejected if an older password is still being kept.
        drop_old_password: Revoke the old password that was kept.
        grant: The permissions to add.
        revoke: The permissions to remove. Each must exactly match an existing grant.
        requests_per_s: The maximum number of requests per second on each node, or 0 for no limit.
    """

    password: _Chosen | None = None
    generate_password: bool = False
    keep_old_password: bool = False
    drop_old_password: bool = False
    grant: _Grants = []
    revoke: _Grants = []
    requests_per_s: Annotated[int, msgspec.Meta(ge=0, le=RATE_MAX)] | None = None

    def __repr__(self) -> str:
        return f"UserChange(grant={self.grant}, revoke={self.revoke}, ...)"


class UserInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A user's grants and rate limit. It contains no secrets.

    Attributes:
        name: The username.
        grants: The user's permissions. A request is allowed if any grant covers it.
        requests_per_s: The maximum number of requests per second on each node, or 0 for no limit.
        has_old_password: Whether the previous password is still valid.
    """

    name: str
    grants: list[Grant]
    requests_per_s: int
    has_old_password: bool


class UserList(msgspec.Struct, frozen=True, kw_only=True):
    """All users.

    Attributes:
        users: The users, sorted by name.
    """

    users: list[UserInfo]


class UserChanged(msgspec.Struct, frozen=True, kw_only=True):
    """The result of changing a user.

    Attributes:
        user: The updated user, or null if the user was removed.
        password: The generated password, if any. It is not stored and cannot be shown again.
        unaware: The nodes that have not acknowledged the change. They receive it when they become
            reachable.
        warnings: Warnings about parts of the change that probably do not have the intended effect.
    """

    user: UserInfo | None
    password: str | None
    unaware: list[str]
    warnings: list[str] = []

    def __repr__(self) -> str:
        return f"UserChanged(user={self.user}, unaware={self.unaware}, ...)"
