"""Collects every node's estimate of its buckets' sizes, and provides this node's estimate."""

import asyncio
from functools import cache
from typing import Final

from msgspec.structs import replace

from dynamo.core.ids import Bucket
from dynamo.core.reports.bucket_sizes import (
    BucketSizes,
    NodeBucketSize,
    add_up_bucket_sizes,
    find_large_groups,
)
from dynamo.core.reports.fields import encode_report
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import IncomingCall
from dynamo.node.reports.report_requests import INQUIRIES_MAX, ReportCollector
from dynamo.node.reports.single_flight import SingleFlight
from dynamo.node.reports.size_sampler import PASS_S_MAX, BucketSizeSampler
from dynamo.rpc.messages.reports import ReportReply

FRESH_S: Final = 5.0
"""How long a node reuses its sample, however many nodes ask for it."""

_TIMEOUT_S: Final = 5 * PASS_S_MAX
_REPORT: Final = "bucket-sizes"


class BucketSizeReports:
    """Makes the cluster's report of bucket sizes, and answers other nodes that make it."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        collector: ReportCollector,
        sampler: BucketSizeSampler,
    ) -> None:
        self._tasks = ctx.tasks
        self._view = view
        self._collector = collector
        self._sampler = sampler
        self._own = SingleFlight(self._sample, FRESH_S, lambda: None)
        self._waiting = 0
        collector.deferred_offers[_REPORT] = self._on_request

    async def collect(self) -> BucketSizes:
        """The estimated size of each bucket, from the nodes that respond."""
        view = self._view
        # `collect_reports` would record the sampling time as each node's response time.
        nodes = sorted(view.reachable)
        requests = [
            self._collector.report_of(node, _REPORT, list[NodeBucketSize], _TIMEOUT_S)
            for node in nodes
        ]
        replies = dict(zip(nodes, await asyncio.gather(*requests), strict=True))
        reports = {node: replies.get(node) for node in sorted({view.me, *view.peers()})}
        reporting = {node for node, report in reports.items() if report is not None}

        @cache
        def mean_reporting_primaries(n_val: int) -> float:
            counts = [
                len(reporting.intersection(view.ring.preference_list(partition, n_val).primaries))
                for partition in range(view.ring.partitions)
            ]
            return sum(counts) / len(counts)

        def reported_replicas(bucket: Bucket) -> float:
            properties = view.properties.properties_of(bucket)
            return mean_reporting_primaries(properties.n_val) if properties else 0

        large = find_large_groups({node: reports.get(node) for node in view.ring.nodes})
        return replace(add_up_bucket_sizes(reports, reported_replicas), large_groups=large)

    def _on_request(self, call: IncomingCall) -> None:
        if self._waiting >= INQUIRIES_MAX:
            raise Overloaded(f"too many requests await the bucket sizes (limit: {INQUIRIES_MAX})")
        self._tasks.spawn(self._answer(call), "bucket sizes")
        self._waiting += 1

    async def _answer(self, call: IncomingCall) -> None:
        try:
            call.respond(await self._own.get())
        except DynamoError as error:
            call.respond(error)
        finally:
            self._waiting -= 1

    async def _sample(self) -> ReportReply:
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                return ReportReply(encode_report(await self._sampler.estimate_sizes()))
        except TimeoutError:
            raise Overloaded(f"sampling the disk took more than {_TIMEOUT_S:g} s") from None
