"""Asks the nodes which peers are up, which hints are undelivered, and which keys have siblings."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, cast

from chaos.clusters.cluster_state import ClusterState
from chaos.clusters.host.waiting import until
from chaos.errors import ClusterError
from dynamo.client.client import Client
from dynamo.client.reports import members_of, parse_report
from dynamo.core.cluster.routing_table import decode_table
from dynamo.core.reports.bucket_types import TypeList, TypeStatus
from dynamo.core.reports.holdings import Hints
from dynamo.core.reports.members import RingTable
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError
from dynamo.local.node_process import NodeProcess

ASK_S_MAX: Final = 5.0
NOTICED_S_MAX: Final = 30.0  # how long to wait for nodes to notice a change; 2 s is usual

LOAD_BUCKET: Final = "demo-load"
"""The bucket for the demo page's generated load. Conflicts in it are not reported."""

_CONFLICT_SEARCH_S_MAX: Final = 5.0
_NAMED_MAX: Final = 5


async def wait_until_clear(obstacle: Callable[[], Awaitable[str]]) -> None:
    """Poll `obstacle`, which returns a reason to keep waiting, until it returns "".

    Raises `ClusterError` with the last reason after `NOTICED_S_MAX`.
    """
    why = "the nodes do not answer"

    async def is_gone() -> bool:
        nonlocal why
        try:
            why = await obstacle()
        except DynamoError as error:
            why = str(error)
        return not why

    if not await until(is_gone, within_s=NOTICED_S_MAX):
        raise ClusterError(f"the change is made, but after {NOTICED_S_MAX:g} s {why}")


async def why_faults_unnoticed(nodes: Iterable[NodeProcess], situation: ClusterState) -> str:
    """Describe a node whose failure detector disagrees with `situation`; "" if all agree."""
    for node in nodes:
        async with node.client(ASK_S_MAX) as client:
            up = {one.node for one in (await members_of(client)).members if one.opinion == "up"}
        for other in situation.nodes:
            if situation.expects_up(node.name, other) not in (None, other in up):
                return f"{node.name} believes that {other} is {'up' if other in up else 'down'}"
    return ""


async def hints_held(nodes: Iterable[NodeProcess]) -> Counter[tuple[str, str]]:
    """The number of hints, by the node that holds them and the node that they are for."""
    held = Counter[tuple[str, str]]()
    for node in nodes:
        async with node.client(ASK_S_MAX) as client:
            for kept in parse_report(await client.hints(), Hints).hints:
                held[node.name, kept.target] += kept.hints
    return +held


async def hints_delivered(node: NodeProcess) -> int:
    """How many hints this process has delivered since it started."""
    async with node.client(ASK_S_MAX) as client:
        return cast("int", (await client.stats())["hints_delivered_total"])


async def why_replicas_differ(node: NodeProcess) -> str:
    """Return a reason to wait if the replicas of any key differ; "" if all are equal."""
    async with node.client(ASK_S_MAX) as client:
        return "" if (await client.divergence(keys_max=1))["equal"] else "replicas still differ"


async def primaries(node: NodeProcess) -> list[Sequence[str]]:
    """The primaries of each partition, for buckets with the default number of replicas."""
    async with node.client(ASK_S_MAX) as client:
        n_val = parse_report(await client.ring(), RingTable).n_val
        return [replicas[:n_val] for replicas in decode_table(await client.placement()).replicas]


async def conflicts(node: NodeProcess) -> str:
    """A sentence that names the keys with siblings, and says if not all keys could be read."""
    named, count, is_complete = list[str](), 0, False
    with suppress(TimeoutError, DynamoError):
        async with asyncio.timeout(_CONFLICT_SEARCH_S_MAX), node.client(ASK_S_MAX) as client:
            async for key in _keys_in_conflict(client):
                named, count = sorted([*named, key])[:_NAMED_MAX], count + 1
        is_complete = True
    said = f"{pluralize(count, 'key is', 'keys are') if count else 'No key is'} in conflict"
    if not is_complete:
        said += f" among those that could be read within {_CONFLICT_SEARCH_S_MAX:g} s"
    more = " and others" if count > len(named) else ""
    return f"{said}: {', '.join(named)}{more}." if count else f"{said}."


async def _keys_in_conflict(client: Client) -> AsyncIterator[str]:
    for listed in parse_report(await client.bucket_types(), TypeList).types:
        status = parse_report(await client.bucket_type(listed.name), TypeStatus)
        if not status.active or status.props.get("datatype"):
            continue
        prefix = "" if listed.name == "default" else f"{listed.name}/"
        async for name in client.list_buckets(bucket_type=listed.name):
            if prefix + name == LOAD_BUCKET:
                continue
            bucket = client.bucket(name, bucket_type=listed.name)
            keys = [key async for key in bucket.list_keys(sloppy_quorum=False)]
            async for key, found in bucket.get_each(keys):
                if isinstance(found, DynamoError):
                    raise found
                if len(found.siblings) > 1:
                    yield repr(f"{prefix}{name}/{key}"[:80])[1:-1]
