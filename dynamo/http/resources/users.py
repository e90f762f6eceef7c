"""The handlers for `/admin/users` and `/admin/me`."""

from collections.abc import Awaitable, Callable

from dynamo.api.api import Api
from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.members import CallerRights
from dynamo.core.users.changes import UserChange, UserChanged
from dynamo.core.users.permissions import Permission
from dynamo.http.credentials import credentials_in
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import JSON, VARY, HttpReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.cluster import decode_json_body


class UserHandlers:
    """Handlers that show and change users."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._users = api.users
        self._logins = api.logins
        self._bodies = bodies

    async def read_caller_rights(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of what the caller may do."""
        credentials = request.derived[credentials_in]
        may_list = not self._logins.lacks_global_grant(credentials, Permission.LIST_KEYS)
        if not self._logins.is_enforced_for(credentials):
            return _reply(CallerRights(may_list_all_keys=may_list))
        may = self._logins.has_permission
        return _reply(
            CallerRights(
                authentication="basic",
                may_read=may(credentials, Permission.GET),
                may_write=may(credentials, Permission.PUT),
                may_list_all_keys=may_list,
                grants=self._logins.grants_of_caller(credentials),
            )
        )

    async def list(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of all users."""
        return _reply(self._users.list_users())

    async def read(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of one user."""
        return _reply(self._users.get_user(_user_name(target)))

    async def create(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """PUT of a new user."""
        return await self._apply_body(request, target, self._users.create)

    async def change(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """POST of changes of a user."""
        return await self._apply_body(request, target, self._users.change)

    async def remove(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """DELETE of a user."""
        return _reply(await self._users.remove(_user_name(target)))

    async def _apply_body(
        self,
        request: HttpRequest,
        target: PathNames,
        apply: Callable[[str, UserChange], Awaitable[UserChanged]],
    ) -> HttpReply:
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        return _reply(await apply(_user_name(target), decode_json_body(body, UserChange)))


def _user_name(target: PathNames) -> str:
    return target.key.decode("utf-8", "replace")


def _reply(report: object) -> HttpReply:
    return HttpReply(200, JSON + VARY, encode_report(report))
