"""Attaches the Redis protocol to a node."""

from collections.abc import Sequence

from dynamo.api.api import Api
from dynamo.features.redis.api.services import RedisServices
from dynamo.features.redis.node.blocking_pops.wait_queues import WaitQueues
from dynamo.features.redis.node.blocking_pops.waiters import BlockedPopRegistry
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.features.redis.node.script_runner import ScriptRunner
from dynamo.features.redis.server.server import RespServer
from dynamo.http.server.clients import ClientConnections
from dynamo.http.server.server import ServerFeature
from dynamo.net.listener import MakeListener
from dynamo.node.feature import FeatureHooks
from dynamo.node.node import ClientServer, Node


class Redis(ServerFeature):
    """Serves Redis clients. A node without a Redis port still runs its peers' scripts and pops."""

    def __init__(self, node: Node) -> None:
        view = node.view
        send = node.senders.send
        start = node.lineage_tracker.lineage.last_start
        self._has_port = bool(node.config.redis_port)
        self._broker = node.installed.add(Broker(view, send, start, node.links.instances.nodes))
        scripts = node.installed.add(ScriptRunner(self._broker.cluster_subscriptions))
        self.hooks = FeatureHooks(run_script=scripts.run, run_script_in_group=scripts.run_in_group)
        self.parts = [
            node.installed.add(BlockedPopRegistry(view, node.time, send)),
            WaitQueues(node.ctx, node.time, node.stores.objects, send),
            *self._broker.parts,
        ]

    def add_services(self, api: Api, node: Node) -> None:
        api.installed.add(RedisServices(api, node))

    def client_servers(
        self, api: Api, clients: ClientConnections, backlog: int, listener: MakeListener
    ) -> Sequence[ClientServer]:
        return [RespServer(api, clients, backlog, listener)] if self._has_port else []

    async def start(self) -> None:
        if self._has_port:  # other nodes start polling when this one polls them
            self._broker.polls.start()

    async def close(self) -> None:
        self._broker.feed.close()
