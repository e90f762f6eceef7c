"""Chooses the endpoints that are primaries of a key, so that no node has to forward the request.

The placement says which nodes hold each partition, and its epoch is its version number. Each
request for an object names the epoch that the client knows, 0 at first. A node that knows a later
one says so in its answer, and only then is the placement fetched, in the background. So no request
waits for it, and a server without placements is not asked for one.

The placement also lists the separators of grouped bucket types, which do not advance the epoch. So
it is fetched again on the first use of each type. Responses to queries have no epoch, so a client
that sends them to groups also fetches it periodically.

Endpoints are matched to nodes by the addresses that the nodes advertise. An endpoint without a
match, such as another name for the host or a proxy, is asked which node it is.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from dynamo.client.network.detours import Detours
from dynamo.client.network.endpoints import EndpointSelector, normalize_origin
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.requests import ClientRequest, KeyScope
from dynamo.core.cluster.routing_table import RoutingTable
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.errors import ConfigError, DynamoError

FETCH_PAUSE_S = 1.0
"""The least time between two refreshes of the client's copy of the placement."""

FETCH_RETRY_S = 10.0
"""The pause after a failed fetch of the placement, before the same endpoint is asked again."""

QUERY_REFRESH_S = 60.0
"""The age at which a query within a group refreshes the placement."""

_EPOCH_DIGITS_MAX = 20


class ClientRouter:
    """Maps keys to their primaries' URLs, by a cached placement. Create it in a running loop."""

    def __init__(
        self,
        endpoints: EndpointSelector,
        fetch: Callable[[str], Awaitable[RoutingTable]],
        *,
        may_use: Callable[[str], bool] | None,
        on_usable: Callable[[Sequence[str]], None],
    ) -> None:
        """Start without a placement.

        Args:
            endpoints: those that the client was given.
            fetch: gets the placement from an endpoint, within a time limit.
            may_use: whether an advertised address outside `endpoints` may be used; None allows no
                such address.
            on_usable: called with all usable URLs after each fetch.
        """
        self._endpoints = endpoints
        self._fetch = fetch
        self._may_use = may_use
        self._on_usable = on_usable
        self._scheme = "https" if any(u.startswith("https:") for u in endpoints.urls) else "http"
        self._now_s = asyncio.get_running_loop().time
        self._table: RoutingTable | None = None
        self._node_by_endpoint: dict[str, str] = {}  # endpoint -> the node id that it reported
        self._urls: dict[str, str] = {}  # node id -> URL
        self._unknown_endpoints: set[str] = set()  # endpoints whose node is not known
        self._fetches: dict[str, asyncio.Task[None]] = {}
        self._renews_at_s = 0.0
        self._used_types = {DEFAULT_BUCKET_TYPE}
        self._detours = Detours(self._now_s)

    @property
    def epoch(self) -> int:
        """The epoch of the known placement; 0 without one."""
        return 0 if self._table is None else self._table.epoch

    async def close(self) -> None:
        """Cancel all fetches."""
        await stop_tasks(self._fetches.values())

    def primary_urls(self, encoded_key: bytes) -> list[str]:
        """The URLs to try first for a key, best first."""
        if self._table is None:
            return []
        return self._urls_of(self._table.replicas_of(encoded_key), self._detour_name(encoded_key))

    def group_urls(self, scope: KeyScope | None) -> list[str]:
        """The URLs to try first for a query or watch; none unless it lies within one group."""
        if scope is None or self._table is None:
            return []
        separator = self._table.separators.get(scope.bucket_type)
        if not separator or (scope.group is None and separator not in scope.prefix):
            return []
        group = scope.prefix.partition(separator)[0] if scope.group is None else scope.group
        return self._urls_of(self._table.replicas_of_group(group), group)

    def _detour_name(self, encoded_key: bytes) -> bytes:
        """A group's keys share one detour, so that its queries see this client's writes."""
        if self._table is not None and self._table.group_separators:
            return self._table.group_of(encoded_key) or encoded_key
        return encoded_key

    def _urls_of(self, replicas: Sequence[str], detour_name: bytes) -> list[str]:
        primaries = [url for url in map(self._urls.get, replicas) if url is not None]
        if (detour := self._detours.url_of(detour_name)) and detour in self._urls.values():
            return [detour, *primaries]
        return primaries

    def record_detour(self, request: ClientRequest, url: str) -> None:
        """Record that a request has succeeded at an endpoint that was not its first choice."""
        is_consistent = request.retry is not None and request.retry.is_consistent
        if request.encoded_key and not request.is_read and not is_consistent:
            self._detours.record(self._detour_name(request.encoded_key), url)

    def record_answer(self, url: str, epoch: str, bucket_type: bytes = DEFAULT_BUCKET_TYPE) -> None:
        """Fetch the placement if an answer's epoch ("" if absent) or its bucket type is new."""
        is_number = epoch.isdecimal() and len(epoch) <= _EPOCH_DIGITS_MAX
        is_later = is_number and int(epoch) > self.epoch
        if is_later or (self._table is not None and bucket_type not in self._used_types):
            self._refresh(url, bucket_type)
        for unknown in self._unknown_endpoints:
            self._start_fetch(unknown)

    def record_query(self, url: str, scope: KeyScope) -> None:
        """Fetch the placement if it could be missing or outdated for a query that has succeeded."""
        is_due = self.group_urls(scope) and self._now_s() > self._renews_at_s + QUERY_REFRESH_S
        if is_due or ((scope.group or scope.prefix) and scope.bucket_type not in self._used_types):
            self._refresh(url, scope.bucket_type)
        for unknown in self._unknown_endpoints:
            self._start_fetch(unknown)

    def _refresh(self, url: str, bucket_type: bytes) -> None:
        if url not in self._fetches and self._now_s() >= self._renews_at_s:
            self._renews_at_s = self._now_s() + FETCH_PAUSE_S
            self._used_types.add(bucket_type)
            self._start_fetch(url)

    def _start_fetch(self, url: str) -> None:
        if url not in self._fetches:
            fetch = self._fetches[url] = asyncio.create_task(self._learn_from(url))
            fetch.add_done_callback(lambda _: self._fetches.pop(url))

    async def _learn_from(self, url: str) -> None:
        try:
            table = await self._fetch(url)
        except DynamoError:
            await asyncio.sleep(FETCH_RETRY_S)  # while this task sleeps, the URL is not asked again
            return
        if self._table is None or table.epoch >= self.epoch:
            self._table = table
            # Forget endpoints whose node has left the cluster: a new node may use that address.
            self._node_by_endpoint = {
                at: node for at, node in self._node_by_endpoint.items() if node in table.members
            }
        if url in self._endpoints.urls:
            self._node_by_endpoint[url] = table.node
        self._match_urls(self._table)

    def _match_urls(self, table: RoutingTable) -> None:
        """Find the URL of each member."""
        advertised = {}
        for node, address in table.members.items():
            with suppress(ConfigError):
                advertised[normalize_origin(f"{self._scheme}://{address}")] = node
        nodes = advertised | self._node_by_endpoint
        given = self._endpoints.urls
        usable = [*filter(self._may_use, advertised), *given] if self._may_use else given
        self._urls = {nodes[url]: url for url in usable if url in nodes}
        self._unknown_endpoints = set(given) - nodes.keys()
        self._on_usable(usable)
