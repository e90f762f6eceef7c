"""`/admin/placement`: what a client needs to send each request to a primary of its key."""

import msgspec

from dynamo.api.api import Api
from dynamo.core.cluster.routing_table import RoutingTable
from dynamo.errors import NotReady
from dynamo.http.paths import Target
from dynamo.http.reply import JSON, VARY, Reply
from dynamo.http.request import Request


class PlacementReport:
    """The handler for the placement."""

    def __init__(self, api: Api) -> None:
        self._view = api.node.view

    async def read(self, request: Request, target: Target, query: str) -> Reply:
        """GET of the newest placement that this node knows. Asks no other node."""
        placement = self._view.ring.placement
        if placement is None:
            raise NotReady("the cluster is not founded yet")
        table = RoutingTable(
            node=self._view.me,
            epoch=placement.epoch,
            replicas=placement.replicas,
            moving=len(placement.targets),
            members={
                record.node_id: str(record.http)
                for record in self._view.membership.present()
                if record.node_id in placement.members
            },
        )
        return Reply(200, JSON + VARY, msgspec.json.encode(table))
