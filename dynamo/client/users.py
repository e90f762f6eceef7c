"""Manages the users of a cluster. Needs a login with `dynamo.admin`, even if logins are off."""

from collections.abc import Iterable
from typing import TypeVar
from urllib.parse import quote

import msgspec

from dynamo.client.answers import expect_status
from dynamo.client.bucket_requests import SharedClientState
from dynamo.client.errors import BadAnswer
from dynamo.client.requests import ClientRequest
from dynamo.core.users.changes import UserChange, UserChanged, UserInfo, UserList
from dynamo.core.users.permissions import grants_of
from dynamo.errors import BadRequest

_T = TypeVar("_T")


class Users:
    """Manages the users of a cluster. Available as `Client.users`.

    The caller must authenticate as a user with the `dynamo.admin` permission, even if the cluster
    does not otherwise require authentication.

    Methods that change a user return a `UserChanged`, which contains the user, any generated
    `password`, and the nodes that have not confirmed the change (`unaware`). Methods raise
    `Refused` if the user does not exist (`status` is 404) or the change is invalid.
    """

    def __init__(self, shared: SharedClientState) -> None:
        self._client_parts = shared

    async def all(self) -> list[UserInfo]:
        """Return all users, sorted by name."""
        return (await self._ask(ClientRequest(method="GET", path="/admin/users"), UserList)).users

    async def get(self, name: str) -> UserInfo:
        """Return a user's grants and rate limit."""
        return await self._ask(ClientRequest(method="GET", path=_path(name)), UserInfo)

    async def add(
        self, name: str, *, password: str | None = None, permissions: Iterable[str] = ()
    ) -> UserChanged:
        """Create a user with `permissions` that apply globally.

        If `password` is omitted, one is generated and returned in the result.
        """
        change = UserChange(password=password, grant=grants_of(permissions))
        return await self._change(name, change, "PUT")

    async def set_password(
        self, name: str, password: str | None = None, *, keep_old: bool = False
    ) -> UserChanged:
        """Set a user's password, or generate one if `password` is omitted.

        With `keep_old`, the previous password also remains valid until you call
        `drop_old_password`.
        """
        change = UserChange(
            password=password, generate_password=password is None, keep_old_password=keep_old
        )
        return await self._change(name, change)

    async def drop_old_password(self, name: str) -> UserChanged:
        """Revoke the old password that `set_password` kept."""
        return await self._change(name, UserChange(drop_old_password=True))

    async def limit(self, name: str, requests_per_s: int) -> UserChanged:
        """Limit the user's requests per second on each node. Pass 0 to remove the limit."""
        return await self._change(name, UserChange(requests_per_s=requests_per_s))

    async def grant(
        self, name: str, permissions: Iterable[str], bucket_type: str = "", bucket: str = ""
    ) -> UserChanged:
        """Grant permissions, such as `riak_kv.get`, globally or on a bucket type or bucket."""
        grants = grants_of(permissions, bucket_type, bucket)
        return await self._change(name, UserChange(grant=grants))

    async def revoke(
        self, name: str, permissions: Iterable[str], bucket_type: str = "", bucket: str = ""
    ) -> UserChanged:
        """Revoke permissions. The bucket type and bucket must match those of the grant."""
        grants = grants_of(permissions, bucket_type, bucket)
        return await self._change(name, UserChange(revoke=grants))

    async def remove(self, name: str) -> UserChanged:
        """Remove a user, including the user's passwords and grants."""
        return await self._ask(ClientRequest(method="DELETE", path=_path(name)), UserChanged)

    async def _change(self, name: str, change: UserChange, method: str = "POST") -> UserChanged:
        try:
            body = msgspec.json.encode(change)
        except (UnicodeError, TypeError, OverflowError):
            raise BadRequest(
                "passwords and names must be valid Unicode text, and limits must be numbers"
            ) from None
        headers = {"Content-Type": "application/json"}
        request = ClientRequest(method=method, path=_path(name), headers=headers, body=body)
        return await self._ask(request, UserChanged)

    async def _ask(self, request: ClientRequest, kind: type[_T]) -> _T:
        answer = await self._client_parts.exchange(request)
        expect_status(answer, 200, read=request.is_read)
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise BadAnswer(f"malformed response: {error}", definite=request.is_read) from error


def _path(name: str) -> str:
    if name in ("", ".", ".."):
        raise BadRequest(f"invalid username: {name!r}")
    return f"/admin/users/{quote(name, safe='', errors='replace')}"
