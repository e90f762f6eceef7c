"""The requests and responses of user administration."""

from typing import Annotated, Final

import msgspec

from dynamo.core.users.passwords import CHOSEN_CHARS_MAX, CHOSEN_CHARS_MIN
from dynamo.core.users.permissions import Grant

RATE_MAX: Final = 10**9

_Chosen = Annotated[str, msgspec.Meta(min_length=CHOSEN_CHARS_MIN, max_length=CHOSEN_CHARS_MAX)]
_Grants = Annotated[list[Grant], msgspec.Meta(max_length=1024)]


class UserChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Changes of a user, which are made together.

    Attributes:
        password: a new password. A new user without one gets a generated password.
        generate_password: generate a new password, which the answer shows once.
        keep_old_password: the password so far stays valid beside the new one. Refused while an
            earlier one is kept.
        drop_old_password: a password that was kept is not valid any more.
        grant: permissions to add.
        revoke: permissions to take away, each exactly as it was granted.
        requests_per_s: the most requests a second at each node; 0 for no limit.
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
    """A user, without secrets.

    Attributes:
        name: for logging in.
        grants: the user's permissions. A request needs only one grant that covers it.
        requests_per_s: the most requests a second at each node; 0 for no limit.
        has_old_password: the previous password is still valid.
    """

    name: str
    grants: list[Grant]
    requests_per_s: int
    has_old_password: bool


class UserList(msgspec.Struct, frozen=True, kw_only=True):
    """All users.

    Attributes:
        users: by name.
    """

    users: list[UserInfo]


class UserChanged(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a change of a user.

    Attributes:
        user: as it is now; null if it was removed.
        password: the generated password, which is not stored and cannot be shown again.
        unaware: the nodes that have not confirmed the change. They learn it when they are reached.
        warnings: the parts of the change that probably do not do what was meant.
    """

    user: UserInfo | None
    password: str | None
    unaware: list[str]
    warnings: list[str] = []

    def __repr__(self) -> str:
        return f"UserChanged(user={self.user}, unaware={self.unaware}, ...)"
