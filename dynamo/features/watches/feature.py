"""Attaches watches to a node."""

from dynamo.api.api import Api
from dynamo.features.watches.api.service import WatchService
from dynamo.features.watches.http import routes, schemas
from dynamo.features.watches.http.events import JsonEventRenderer
from dynamo.features.watches.node.reporter import ChangeReporter
from dynamo.features.watches.node.subscriber import ChangeSubscriber
from dynamo.http.routes.table import HttpFeature
from dynamo.node.node import Node


class Watches(HttpFeature):
    """Reports this node's changes to its peers, and serves the watches of its own clients."""

    routes = tuple(routes.routes())
    schemas = schemas.SCHEMAS

    def __init__(self, node: Node) -> None:
        self._reporter = node.installed.add(ChangeReporter(node.ctx, node.view, node.stores))
        self._subscriber = node.installed.add(
            ChangeSubscriber(node.ctx, node.view, node.senders.send, node.stores.watch.process)
        )
        self.parts = [self._reporter]

    def add_services(self, api: Api, node: Node) -> None:
        renderer = JsonEventRenderer(api)
        service = WatchService(
            node, api.objects, api.buckets, api.logins, renderer, api.readiness.is_in_minority
        )
        node.statistics.add(service.metrics())
        self.streams = api.installed.add(service)

    async def close(self) -> None:
        self._subscriber.close()
        self._reporter.close()
