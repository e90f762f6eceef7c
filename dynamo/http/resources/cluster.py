"""The handlers for `/admin/cluster`, which change the cluster's membership.

/admin/cluster          GET shows the progress of the current move (rebalancing)
/admin/cluster/plans    POST shows what some changes would do, such as {"leave":["n2"]}
/admin/cluster/commit   POST begins a plan: {"plan":"8f3a02c1"}
/admin/cluster/abort    POST cancels the unfinished moves
/admin/cluster/upgrade  GET tells whether the feature level can be raised; POST raises it
"""

from typing import TypeVar

import msgspec

from dynamo.api.api import Api
from dynamo.core.rebalancing.changes import CommitPlanRequest, MembershipChanges
from dynamo.errors import BadRequest
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import JSON, VARY, HttpReply
from dynamo.http.request import HttpRequest

_T = TypeVar("_T")


class ClusterChangeHandlers:
    """Handlers for `/admin/cluster`."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._cluster = api.cluster
        self._plans = api.cluster.plans
        self._bodies = bodies

    async def status(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the progress of the current rebalancing."""
        return _reply(await self._plans.status())

    async def plan(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Preview a change of the members."""
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        return _reply(await self._plans.plan(decode_json_body(body, MembershipChanges)))

    async def commit(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Commit a planned membership change, which starts moving partitions."""
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        return _reply(await self._plans.commit(decode_json_body(body, CommitPlanRequest).plan))

    async def abort(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Cancel the unfinished partition moves."""
        return _reply(await self._plans.abort())

    async def check_upgrade(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the cluster's feature level, and of the obstacles to an upgrade."""
        return _reply(await self._cluster.check_upgrade())

    async def upgrade(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Raise the cluster's feature level."""
        return _reply(await self._cluster.upgrade())


def decode_json_body(body: bytes, body_type: type[_T]) -> _T:
    """Decode a JSON body into a struct. Raises `BadRequest` if it does not match."""
    try:
        return msgspec.json.decode(body, type=body_type)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise BadRequest(
            f"request body does not match the schema in /openapi.json: {error!s:.200}"
        ) from error


def _reply(report: msgspec.Struct) -> HttpReply:
    return HttpReply(200, JSON + VARY, msgspec.json.encode(report))
