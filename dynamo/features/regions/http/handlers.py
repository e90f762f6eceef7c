"""The handlers for `/admin/regions`."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from dynamo.api.api import Api
from dynamo.core.regions.changes import CardRequest, RegionStateChange, ShareRequest, WaitRequest
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import Card
from dynamo.core.users.permissions import Permission
from dynamo.features.regions.node.admin.region_commands import RegionCommands
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import HttpReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.admin import SHOWS_BUCKET, name_filter_for, report_reply
from dynamo.http.resources.cluster import decode_json_body
from dynamo.http.resources.resources import PROPERTIES_BYTES_MAX

_T = TypeVar("_T")


class RegionHandlers:
    """Handlers that link regions and report their status."""

    def __init__(self, api: Api) -> None:
        self._regions = regions = api.installed[RegionCommands]
        self._logins = api.logins
        self._bodies = BodyReader(api.memory, PROPERTIES_BYTES_MAX)
        self.card = self._post_handler(CardRequest, regions.make_region_card)
        self.add = self._post_handler(Card, regions.add_region)
        self.turn = self._post_handler(RegionStateChange, regions.set_region_state)
        self.share = self._post_handler(ShareRequest, regions.share)
        self.channels = self._post_handler(ChannelSharing, regions.share_channels)
        self.wait = self._post_handler(WaitRequest, regions.wait_for_region)

    async def status(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of all regions, and of the buckets that are shared with them."""
        return self._reply(request, await self._regions.status())

    def _reply(self, request: HttpRequest, report: object) -> HttpReply:
        # Whoever manages the regions needs the names of the shared buckets.
        names = name_filter_for(self._logins, request, (*SHOWS_BUCKET, Permission.ADMIN))
        return report_reply(names.apply(report))

    def _post_handler(
        self, kind: type[_T], apply: Callable[[_T], Awaitable[object]]
    ) -> Callable[[HttpRequest, PathNames, str], Awaitable[HttpReply]]:
        async def post(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
            body = await self._bodies.read(request)
            if isinstance(body, HttpReply):
                return body
            return self._reply(request, await apply(decode_json_body(body, kind)))

        return post
