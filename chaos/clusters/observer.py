"""Reads a cluster's statistics, key locations and replicas directly, bypassing the proxies.

This lets the lab see both sides of a network partition. `/admin/local` reads one node's disk
without triggering a repair.
"""

import asyncio
import base64
import binascii
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final, Self, TypeVar, cast

from chaos.checkers.recordings.recording import (
    KeyPlacement,
    ReplicaState,
    StoredSibling,
    qualified_node_name,
    region_of,
)
from chaos.checkers.recordings.values import verified_value_name
from chaos.clusters.local.retries import retry_on_error
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.errors import ClusterError
from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import DEFAULTS, DW_REQUIRED
from dynamo.core.cluster.routing_table import decode_routing_table
from dynamo.core.reports.bucket_types import TypeStatus
from dynamo.core.reports.local_copies import Hints, LocalCopyReport
from dynamo.core.reports.members import RingTable
from dynamo.credentials import NO_LOGIN, CredentialOptions
from dynamo.errors import DynamoError

ObjectKey = tuple[str, str, str]
"""Bucket type, bucket, key."""

_LOOK_S_MAX: Final = 2.0
_DUMP_S_MAX: Final = 60.0
_AT_ONCE: Final = 8  # concurrent requests per node

_T = TypeVar("_T")


class Observer:
    """A direct client of every node, for use inside `async with`."""

    def __init__(
        self,
        urls: Mapping[str, str],
        login: CredentialOptions = NO_LOGIN,
        timeout_s: float = _LOOK_S_MAX,
    ) -> None:
        """`urls` maps each node to its direct HTTP address, not to its proxy's."""
        self._urls = dict(urls)
        self._login = login
        self._timeout_s = timeout_s
        self._clients: dict[str, Client] = {}
        self._open = AsyncExitStack()

    async def __aenter__(self) -> Self:
        for node, url in self._urls.items():
            client = Client([url], timeout_s=self._timeout_s, rest_s=0.0, **self._login)
            self._clients[node] = await self._open.enter_async_context(client)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._open.aclose()

    def client(self, node: str) -> Client:
        """Return the client that connects only to this node."""
        return self._clients[node]

    async def read_stats(self, nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        """Read the numeric `/stats` of each responding node, and how many nodes it sees as `up`."""

        async def of(node: str) -> dict[str, float]:
            stats, up = await asyncio.gather(self.client(node).stats(), self.read_members_up(node))
            numbers = {
                name: value
                for name, value in stats.items()
                if isinstance(value, int | float) and not isinstance(value, bool)
            }
            return numbers | {"up": len(up)}

        return await self._of_each(nodes, of)

    async def read_members_up(self, node: str) -> frozenset[str]:
        """The members that a node considers up, including itself.

        Raises:
            DynamoError: the request failed.
        """
        return await self._named(node, "opinion", "up")

    async def read_members(self, node: str) -> frozenset[str]:
        """All members known to a node, whether up or down.

        Raises:
            DynamoError: the request failed.
        """
        return await self._named(node, "state", "member")

    async def _named(self, node: str, field: str, value: str) -> frozenset[str]:
        report = await self.client(node).members()
        members = cast("Sequence[Mapping[str, object]]", report["members"])
        return frozenset(_names(node, [m for m in members if m[field] == value]))

    async def count_hints(self, node: str) -> dict[str, int]:
        """Count the hints that a node holds, by target node. Raises `DynamoError`."""
        held = parse_report(await self.client(node).hints(), Hints).hints
        return {kept.target: kept.hints for kept in held if kept.hints}

    async def read_partition_primaries(self, node: str) -> list[Sequence[str]]:
        """The primaries of each partition for the default N, as `node` sees them."""
        n_val = parse_report(await self.client(node).ring(), RingTable).n_val
        return [replicas[:n_val] for replicas in await self.read_replica_nodes(node)]

    async def read_default_properties(self, node: str) -> Properties:
        """The properties of untyped buckets, as `node` sees them."""
        reported = parse_report(await self.client(node).bucket_type("default"), TypeStatus).props
        return Properties.from_checked(
            {**DEFAULTS, **reported},
            rw_is_set=False,
            dw_is_set=reported.get(DW_REQUIRED, reported["dw"] != DEFAULTS["dw"]),
        )

    async def read_replica_nodes(self, node: str) -> Sequence[Sequence[str]]:
        """The nodes that serve each partition, as a node sees it.

        Raises:
            ClusterError: the request failed.
        """
        try:
            return decode_routing_table(await self.client(node).placement()).replicas
        except DynamoError as error:
            raise ClusterError(f"cannot read the placement from {node}: {error}") from error

    async def locate_objects(
        self, places: Iterable[ObjectKey], *nodes: str
    ) -> tuple[KeyPlacement, ...]:
        """Look up each object's primaries and stand-ins on the first node of each region.

        Raises:
            ClusterError: a request failed.
        """

        async def of(place: ObjectKey) -> KeyPlacement:
            bucket_type, bucket, key = place
            primaries: tuple[str, ...] = ()
            stand_ins: tuple[str, ...] = ()
            for node in first_node_of_each_region(nodes):
                client = self.client(node).bucket(bucket, bucket_type=bucket_type)
                found = await retry_on_error(partial(client.locate, key))
                primaries += _names(node, found["primaries"])
                stand_ins += _names(node, found["stand_ins"])
            return KeyPlacement(bucket=bucket, key=key, primaries=primaries, stand_ins=stand_ins)

        try:
            return tuple(await _few_at_once(places, of))
        except DynamoError as error:
            raise ClusterError(f"cannot look up the replicas of the keys: {error}") from error

    async def dump_replicas(
        self,
        nodes: Sequence[str],
        places: Sequence[ObjectKey],
        primaries: Mapping[ObjectKey, Sequence[str]],
    ) -> tuple[ReplicaState, ...]:
        """Read each node's stored state of each object.

        Raises:
            ClusterError: a request failed or timed out.
        """

        async def of_node(node: str) -> list[ReplicaState]:
            return await _few_at_once(
                places, lambda place: self._held(node, place, node in primaries[place])
            )

        try:
            async with asyncio.timeout(_DUMP_S_MAX), first_error_task_group() as group:
                dumps = [group.create_task(of_node(node)) for node in nodes]
        except TimeoutError:
            raise ClusterError(
                f"cannot read a node's stored data within {_DUMP_S_MAX:g} s"
            ) from None
        return tuple(state for dump in dumps for state in dump.result())

    async def count_divergent_objects(
        self, places: Iterable[ObjectKey], primaries: Mapping[ObjectKey, Sequence[str]]
    ) -> int | None:
        """Count the objects whose primaries hold different states; None if one did not respond."""

        async def differs(place: ObjectKey) -> bool | None:
            held = await self._of_each(primaries[place], lambda node: self._local(node, place))
            if len(held) < len(primaries[place]):
                return None
            return len({found["digest"] for found in held.values()}) > 1

        verdicts = await _few_at_once(places, differs)
        return None if None in verdicts else verdicts.count(True)

    async def find_key_holders(
        self, place: ObjectKey, nodes: Iterable[str]
    ) -> dict[str, tuple[bool, bool]]:
        """For each node that responds, the pair (has a copy of the object, holds a hint for it)."""
        found = await self._of_each(nodes, lambda node: self._local(node, place))
        return {
            node: (bool(replica["digest"]), bool(replica["hints"]))
            for node, replica in found.items()
        }

    async def read_local_copies(
        self, place: ObjectKey, nodes: Iterable[str]
    ) -> dict[str, LocalCopyReport]:
        """Each responding node's own copy of an object, with its hints for the object."""
        found = await self._of_each(nodes, lambda node: self._local(node, place))
        return {node: parse_report(report, LocalCopyReport) for node, report in found.items()}

    async def find_rebuilding_nodes(self, nodes: Sequence[str]) -> list[str]:
        """The nodes that are rebuilding a lost disk, and do not count in reads until done."""
        figures = await self.read_stats(nodes)
        return [node for node, metrics in figures.items() if metrics.get("refill_nodes_left")]

    async def are_replicas_equal(self, nodes: Sequence[str]) -> bool:
        """Whether no node holds hints or orphaned partitions, and all hash trees are equal."""
        figures = await self.read_stats(nodes)
        # `--node-command` may start a release that does not count orphans.
        is_left = any(
            metrics["hints_held"] or metrics.get("orphan_partitions")
            for metrics in figures.values()
        )
        if is_left or len(figures) < len(nodes):
            return False
        return all([await self.has_equal_trees(node) for node in first_node_of_each_region(nodes)])

    async def has_equal_trees(self, node: str) -> bool:
        """Whether all primaries in this node's cluster respond, and have equal hash trees."""
        with suppress(ClusterError):
            return await self.compare_trees(node)
        return False

    async def compare_trees(self, node: str) -> bool:
        """Whether the primaries in this node's cluster have equal hash trees.

        Raises:
            ClusterError: that is not known, because a node did not respond.
        """
        try:
            report = await self.client(node).divergence(keys_max=1)
        except DynamoError as error:
            raise ClusterError(f"cannot compare the replicas: {error}") from error
        partitions = cast("Sequence[Mapping[str, object]]", report["partitions"])
        if any(part["silent"] for part in partitions):
            raise ClusterError("cannot compare the replicas, because some did not respond")
        return report["equal"] is True

    async def _local(self, node: str, place: ObjectKey) -> JsonObject:
        """A node's own report of an object."""
        bucket_type, bucket, key = place
        return await self.client(node).bucket(bucket, bucket_type=bucket_type).local(key)

    async def _held(self, node: str, place: ObjectKey, primary: bool) -> ReplicaState:
        _, bucket, key = place
        try:
            found = await retry_on_error(partial(self._local, node, place))
        except DynamoError as error:
            raise ClusterError(f"cannot read a node's stored data ({node}: {error})") from error
        values = cast("Sequence[Mapping[str, object]]", found["values"])
        hints = cast("Sequence[Mapping[str, object]]", found["hints"])
        return ReplicaState(
            node=node,
            bucket=bucket,
            key=key,
            primary=primary,
            digest=cast("str | None", found["digest"]),
            values=tuple(
                StoredSibling(
                    text=_text(str(value["body_base64"]), str(value["content_type"])),
                    deleted=value["deleted"] is True or value.get("expires_in_ms") == 0,
                    modified_at_ms=cast("int", value["modified_at_ms"]),
                )
                for value in values
            ),
            hinted_for=tuple(str(hint["for"]) for hint in hints),
        )

    async def _of_each(
        self, nodes: Iterable[str], fetch: Callable[[str], Awaitable[_T]]
    ) -> dict[str, _T]:
        """The result of `of(node)` for each node that responds."""

        async def one(node: str) -> tuple[str, _T] | None:
            with suppress(DynamoError):
                return node, await fetch(node)
            return None

        return dict(filter(None, await asyncio.gather(*map(one, nodes))))


def first_node_of_each_region(nodes: Sequence[str]) -> list[str]:
    """One node of each region."""
    return sorted({region_of(node): node for node in reversed(nodes)}.values())


def _names(asked: str, entries: object) -> tuple[str, ...]:
    """The node names in a report from the node `asked`, qualified with that node's region."""
    listed = cast("Sequence[Mapping[str, object]]", entries)
    return tuple(qualified_node_name(region_of(asked), str(entry["node"])) for entry in listed)


def _text(body_base64: str, content_type: str) -> str:
    try:
        return verified_value_name(base64.b64decode(body_base64), content_type)
    except binascii.Error:
        return f"not base64: {body_base64[:60]}"


_S = TypeVar("_S")


async def _few_at_once(items: Iterable[_S], fetch: Callable[[_S], Awaitable[_T]]) -> list[_T]:
    """Apply `fetch` to each item, a few at a time. The results are in order."""
    places = asyncio.Semaphore(_AT_ONCE)

    async def one(item: _S) -> _T:
        async with places:
            return await fetch(item)

    async with first_error_task_group() as group:
        tasks = [group.create_task(one(item)) for item in items]
    return [task.result() for task in tasks]
