"""Reads every key through every node at the end of a trial, bypassing the proxies.

Correct replicas are not enough: a node might fail to return data that it holds, or query the wrong
nodes.
"""

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation
from chaos.clusters.local.retries import retry_until
from chaos.clusters.observer import ObjectKey
from chaos.workloads.clients.lab_client import LabClient, LabRequestTarget, TrialRequests
from dynamo.credentials import NO_LOGIN, CredentialOptions

READS_MAX: Final = 6000
"""The limit on final reads. If there are many keys, each is read through fewer nodes."""

_AT_ONCE: Final = 24
_WORKLOAD: Final = "last reads"


async def read_every_key(
    places: Mapping[ObjectKey, ConsistencyMode],
    urls: Mapping[str, str],
    history: TrialRequests,
    timeout_s: float,
    login: CredentialOptions = NO_LOGIN,
    *,
    once: bool = False,
) -> tuple[Operation, ...]:
    """Read each key with its mode's quorums, through every node of `urls`.

    With `once`, each key is read through only one node. The result includes failed attempts.
    Once a read has used up its attempts, the other reads through that node are not retried.
    """
    reads_max = len(places) if once else READS_MAX
    failed_nodes: set[str] = set()
    room = asyncio.Semaphore(_AT_ONCE)
    async with LabClient("reader", "roaming", urls, history, timeout_s, login) as client:

        async def read(place: ObjectKey, node: str) -> None:
            _, bucket, key = place
            get = partial(client.get, LabRequestTarget(places[place], _WORKLOAD, bucket, key, node))
            async with room:
                reply = await retry_until(get, lambda reply: reply.is_ok or node in failed_nodes)
                if not reply.is_ok:
                    failed_nodes.add(node)

        async with asyncio.TaskGroup() as group:
            for place, node in islice(_in_turn(places, tuple(urls)), reads_max):
                group.create_task(read(place, node))
    return history.operations()


def _in_turn(
    places: Iterable[ObjectKey], nodes: tuple[str, ...]
) -> Iterable[tuple[ObjectKey, str]]:
    """Pairs of object and node, ordered so that every prefix spreads evenly over both."""
    ordered = tuple(places)
    return (
        (place, nodes[(number + turn) % len(nodes)])
        for turn in range(len(nodes))
        for number, place in enumerate(ordered)
    )
