"""Attaches dumps, restores, imports and exports to a node."""

from functools import partial

from dynamo.api.api import Api
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.http import dump_routes, transfer_routes
from dynamo.features.dumps.node.change_collector import ChangeCollector
from dynamo.features.dumps.node.chunk_dumper import ChunkDumper
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.features.dumps.node.dump_restorer import DumpRestorer
from dynamo.features.dumps.node.lock_tracker import LockTracker
from dynamo.http.routes.table import HttpFeature
from dynamo.node.calls import in_background
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.feature import FeatureHooks
from dynamo.node.node import Node


class Dumps(HttpFeature):
    """Reads and restores pages of keys, and tracks the locks of transactions for dumps."""

    routes = (*dump_routes.routes(), *transfer_routes.routes())

    def __init__(self, node: Node) -> None:
        ctx = node.ctx
        view = node.view
        replica_client = partial(
            BulkReplicaClient,
            ctx.me,
            replica_timeout_s=ctx.config.replica_timeout_s,
            is_link_limited=ctx.slow_links.by_peer.__contains__,
        )
        # A dump waits for a slow link. A restore must not, since it writes back what it has read.
        for_dumps = replica_client(in_background(node.pages.send))
        for_restores = replica_client(node.pages.send)
        chunks = ChunkDumper(view, node.chunks)
        update = node.coordinator.update
        resolve = node.lock_resolver.resolve_if_locked
        reader = node.installed.add(
            DumpReader(view, node.time, for_dumps, chunks, node.ask_hints, ctx.work_budget, resolve)
        )
        self.hooks = FeatureHooks(find_empty=reader.find_empty)
        node.installed.add(ChangeCollector(node, for_dumps))
        self._tracker = node.installed.add(LockTracker(node))
        self.parts = [self._tracker]
        node.installed.add(
            DumpRestorer(ctx, view, node.time, for_restores, node.modes, update, node.publisher)
        )

    def add_services(self, api: Api, node: Node) -> None:
        api.installed.add(DumpService(node))

    async def close(self) -> None:
        self._tracker.close()
