"""Shares one node's health verdict among the nodes of a large cluster, for `/metrics`.

A verdict needs a report from every node, and every node is scraped. So that the number of messages
grows linearly, only the *reporter*, the reachable node with the lowest id, collects the reports.
Each side of a network partition has its own reporter. If the reporter is slow, there is no shared
verdict, and the caller collects the reports itself.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.verdict import Health
from dynamo.errors import DynamoError, NotReady, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import IncomingCall
from dynamo.node.reports.report_requests import ANSWER_S_MAX, ReportCollector
from dynamo.node.reports.single_flight import SingleFlight
from dynamo.rpc.messages.reports import ReportReply

SHARING_NODES_MIN = 9
"""Smaller clusters can afford a fresh verdict for every scrape."""

FRESH_S: Final = 10.0

_REPORT: Final = "verdict"
_WAITING_MAX: Final = 1024


class SharedHealth:
    """Fetches the reporter's verdict, and provides this node's verdict when it is asked."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        collector: ReportCollector,
        health: Callable[[], Awaitable[Health]],
        cache_key: Callable[[], object],
    ) -> None:
        self._tasks = ctx.tasks
        self._view = view
        self._collector = collector
        self._own = SingleFlight(health, FRESH_S, cache_key)
        self._waiting = 0
        collector.deferred_offers[_REPORT] = self._on_request

    async def fetch(self) -> Health | None:
        """The reporter's health report without its `nodes`; None if there is none."""
        reachable = self._view.reachable
        if len(reachable) < SHARING_NODES_MIN:
            return None
        return await self._collector.report_of(min(reachable), _REPORT, Health, 2 * ANSWER_S_MAX)

    def _on_request(self, call: IncomingCall) -> None:
        if self._view.ring.placement is None:
            raise NotReady(f"{self._view.me} has not joined the cluster yet")
        if self._waiting >= _WAITING_MAX:
            raise Overloaded(f"too many requests await the health status (limit: {_WAITING_MAX})")
        self._waiting += 1
        self._tasks.spawn(self._answer(call), "shared health")

    async def _answer(self, call: IncomingCall) -> None:
        try:
            health = await self._own.get()
        except DynamoError as error:
            call.respond(error)
        else:
            call.respond(ReportReply(encode_report(replace(health, nodes=()))))
        finally:
            self._waiting -= 1
