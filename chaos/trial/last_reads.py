"""When all is well again, clients read every key once through every node.

Replicas that hold the right thing are not enough: a node may deny what it has, or ask the wrong
ones. These reads go past the mesh, which has nothing more to break.
"""

import asyncio
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from chaos.access.clients import History, LabClient
from chaos.access.observer import Place
from chaos.model.modes import Mode
from chaos.model.recording import Operation
from dynamo.credentials import NO_LOGIN, CredentialOptions

READS_MAX: Final = 6000
"""Of more keys than that allows, each is read through fewer nodes."""

_RESTS_S: Final = (0.2, 0.5, 1.0, 0.0)
"""After each try that is not answered: a wrong suspicion passes in less."""

_AT_ONCE: Final = 24
_WORKLOAD: Final = "last reads"


async def read_all(
    places: Mapping[Place, Mode],
    urls: Mapping[str, str],
    history: History,
    timeout_s: float,
    login: CredentialOptions = NO_LOGIN,
) -> tuple[Operation, ...]:
    """Read them; of reads that had to be repeated all tries are returned.

    Args:
        places: all objects, and the mode in which each was used.
        urls: where each node serves.
        history: takes the reads down; of nothing else.
        timeout_s: of a read.
        login: for a secure cluster.
    """
    room = asyncio.Semaphore(_AT_ONCE)
    async with LabClient("reader", "roaming", urls, history, timeout_s, login) as client:

        async def read(place: Place, node: str) -> None:
            _, bucket, key = place
            async with room:
                for rest_s in _RESTS_S:
                    reply = await client.get(places[place], _WORKLOAD, bucket, key, node)
                    if reply.is_ok:
                        return
                    await asyncio.sleep(rest_s)

        async with asyncio.TaskGroup() as group:
            for place, node in islice(_in_turn(places, tuple(urls)), READS_MAX):
                group.create_task(read(place, node))
    return history.operations()


def _in_turn(places: Iterable[Place], nodes: tuple[str, ...]) -> Iterable[tuple[Place, str]]:
    """Each object with one node, then each with the next; neighbours begin at different ones."""
    ordered = tuple(places)
    return (
        (place, nodes[(number + turn) % len(nodes)])
        for turn in range(len(nodes))
        for number, place in enumerate(ordered)
    )
