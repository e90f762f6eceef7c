"""The handlers for `/admin/regions`."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from dynamo.api.api import Api
from dynamo.core.regions.book import Card
from dynamo.core.regions.changes import Awaited, Naming, Sharing, Turn
from dynamo.core.reports.fields import encode_report
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import Target
from dynamo.http.reply import JSON, VARY, Reply
from dynamo.http.request import Request
from dynamo.http.resources.cluster import decoded

_T = TypeVar("_T")


class RegionRequests:
    """Handlers that link regions, and show how they stand."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._regions = regions = api.regions
        self._bodies = bodies
        self.card = self._posting(Naming, regions.card)
        self.add = self._posting(Card, regions.add)
        self.turn = self._posting(Turn, regions.turn)
        self.share = self._posting(Sharing, regions.share)
        self.wait = self._posting(Awaited, regions.wait)

    async def status(self, request: Request, target: Target, query: str) -> Reply:
        """GET of all regions and shares."""
        return Reply(200, JSON + VARY, encode_report(await self._regions.status()))

    def _posting(
        self, kind: type[_T], apply: Callable[[_T], Awaitable[object]]
    ) -> Callable[[Request, Target, str], Awaitable[Reply]]:
        async def post(request: Request, target: Target, query: str) -> Reply:
            body = await self._bodies.read(request)
            if isinstance(body, Reply):
                return body
            return Reply(200, JSON + VARY, encode_report(await apply(decoded(body, kind))))

        return post
