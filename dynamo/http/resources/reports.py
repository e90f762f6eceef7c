"""The handlers for reports about the whole cluster, for which the asked node asks all others.

    /admin/health       the verdict, and the state of each node
    /admin/history      requests and latencies of the last half hour
    /admin/traffic      hot keys; slow and failed requests
    /admin/partitions   the replicas and stand-ins of each partition
    /admin/moves        `/admin/cluster` for those who poll
    /admin/comparison   `/admin/divergence` in three numbers, for those who poll
    /admin/each/WHAT    `stats`, `hints` or `tombstones` of all nodes, side by side
    /admin/copies/B/K   all copies of a key, and their merge
    /admin/me           what the caller may do

Callers share each answer for a moment, so ten consoles cost little more than one. An answer is
made anew at once if a node went away or returned, or the placement changed.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from dynamo.api.api import Api
from dynamo.core.figures import Figure
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.reports.partitions import Comparison, comparison_of
from dynamo.http.paths import Target
from dynamo.http.reply import JSON, VARY, Reply, unknown_type
from dynamo.http.request import Request
from dynamo.node.reports.report_requests import encode_report
from dynamo.node.reports.shared import Shared

FRESH_S: Final = {
    "health": 1.8,
    "moves": 2,
    "traffic": 4.5,
    "history": 14,
    "comparison": 58,
    "partitions": 60,
    "each/stats": 1.8,
    "each/hints": 1.8,
    "each/tombstones": 14,
}
"""How long each answer is shared: a little less than the interval at which the console asks."""

COMPARISON_S_MAX: Final = 20.0

_RIGHTS: Final = {"authentication": "none", "may_read": True, "may_write": True}


class ClusterReports:
    """Handlers for the reports about the whole cluster."""

    def __init__(
        self, api: Api, figures: Sequence[Figure], own: Mapping[str, Callable[[], object]]
    ) -> None:
        """Offer to other nodes what only the HTTP interface knows.

        Args:
            api: what is served.
            figures: what the HTTP interface counts.
            own: this node's answers for `/admin/each`, by name.
        """
        self._node = node = api.node
        reports = node.reports
        reports.recorder.watch(figures)
        makers: dict[str, Callable[[], Awaitable[object]]] = {
            "health": reports.health,
            "history": reports.history,
            "traffic": reports.traffic,
            "partitions": reports.partitions,
            "moves": reports.moves.get,
            "comparison": self._comparison,
        }
        for name, make in own.items():
            reports.inquiry.offers[name] = partial(_without_key, make)
            makers[f"each/{name}"] = partial(reports.inquiry.ask, name, dict[str, Any])
        self._shared = {
            name: Shared(partial(_made, make), FRESH_S[name], reports.stamp)
            for name, make in makers.items()
        }

    def shared(self, name: str) -> Callable[[Request, Target, str], Awaitable[Reply]]:
        """The handler for GET of a report."""
        return lambda request, target, query: self._shared[name].get()

    async def copies(self, request: Request, target: Target, query: str) -> Reply:
        """GET of all copies of a key."""
        properties = self._node.properties.of(Bucket(target.bucket_type, target.bucket))
        if properties is None:
            return unknown_type(target.bucket_type)
        key = encode_key(Key(target.bucket_type, target.bucket, target.key))
        return _reply(await self._node.reports.copies(key, properties))

    async def rights(self, request: Request, target: Target, query: str) -> Reply:
        """GET of the caller's rights: whoever reaches the port may do everything."""
        return _reply(_RIGHTS)

    async def _comparison(self) -> Comparison:
        report = await self._node.divergence.report(keys_max=0, timeout_s=COMPARISON_S_MAX)
        return comparison_of(report, self._node.wall_ms())


def _without_key(make: Callable[[], object], key: bytes) -> object:
    return make()


async def _made(make: Callable[[], Awaitable[object]]) -> Reply:
    return _reply(await make())


def _reply(report: object) -> Reply:
    return Reply(200, JSON + VARY, encode_report(report))
