"""The base of all workloads: clients repeat a step (one or a few requests) on its own keys.

Several workloads, or one workload in several modes, run concurrently in one cluster. Each therefore
has its own bucket, named after the workload and the mode.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from itertools import count, cycle
from random import Random
from typing import ClassVar, Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.clusters.local.retries import retry_until
from chaos.clusters.observer import ObjectKey
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.errors import ClusterError
from chaos.workloads.clients.lab_client import LabClient, LabReply, LabRequestTarget
from dynamo.core.cluster.ring import hash_of
from dynamo.core.ids import Key, encode_key

PRELOAD: Final = "preload"
"""The note on operations that load the initial data, before any fault is injected."""


_PRELOADS_AT_ONCE: Final = 20
"""Concurrent preload writes. With fewer, nodes would commit them one by one, which costs more."""


class Workload(ABC):
    """One pattern of requests, with one `ConsistencyMode`.

    Attributes:
        name: its name in the history; two variants in one mode need different names.
        mode: the quorums and conflict resolution of its requests.
        bucket: the bucket of its objects.
        keys: the keys of its objects.
        is_sequential: its steps read before they write, so a client runs only one at a time.
        is_indexed: its values have an entry in a secondary index.
    """

    is_sequential: ClassVar[bool] = False
    is_indexed: ClassVar[bool] = False

    def __init__(self, name: str, mode: ConsistencyMode, *, keys: int) -> None:
        self.name = name
        self.mode = mode
        self.bucket = f"{name}-{mode.slug}"
        self.keys = tuple(f"k{number}" for number in range(keys))

    def object_keys(self) -> tuple[ObjectKey, ...]:
        """Bucket type, bucket and key of each of its objects."""
        return tuple((self.mode.bucket_type, self.bucket, key) for key in self.keys)

    def target(self, key: str, node: str) -> LabRequestTarget:
        """The target of a request for one of its keys through a node."""
        return LabRequestTarget(self.mode, self.name, self.bucket, key, node)

    def hash_of(self, key: str) -> int:
        """The hash of one of its keys, which is the key's position on the ring."""
        names = self.mode.bucket_type, self.bucket, key
        return hash_of(encode_key(Key(*map(str.encode, names))))

    def rename_keys_into_partitions(self, rng: Random, partitions: int) -> None:
        """Rename the keys, so that each hashes to a partition that is drawn from `rng`.

        With equal seeds, workloads in different buckets then have keys with the same primaries.
        """
        drawn = rng.sample(range(partitions), len(self.keys))
        found: dict[int, str] = {}
        names = (f"k{number}" for number in count())
        while not found.keys() >= set(drawn):
            found.setdefault(self.hash_of(name := next(names)) * partitions >> 64, name)
        self.keys = tuple(found[partition] for partition in drawn)

    async def prepare(self, clients: Mapping[str, LabClient]) -> None:  # noqa: B027 - few need it
        """Write the initial data with these clients. Raises `ClusterError` if that fails."""

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:  # noqa: B027
        """Receive the replicas of each (bucket, key), before `prepare`. It may then drop keys."""

    @abstractmethod
    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        """Send the workload's next request, or its next few dependent ones: one *step*.

        The first request was scheduled for `intended_s`. All random choices come from `rng`.
        """

    async def _get(
        self, client: LabClient, key: str, rng: Random, intended_s: float | None = None
    ) -> LabReply:
        return await client.get(self.target(key, client.draw_node(rng)), intended_s=intended_s)

    async def _put(
        self,
        client: LabClient,
        key: str,
        rng: Random,
        *,
        based_on: LabReply | None,
        payload: str = "",
        filler_bytes: int = 0,
        intended_s: float | None = None,
    ) -> LabReply:
        return await client.put(
            self.target(key, client.draw_node(rng)),
            based_on=based_on,
            payload=payload,
            filler_bytes=filler_bytes,
            indexed=self.is_indexed,
            intended_s=intended_s,
        )

    async def _delete(
        self, client: LabClient, key: str, rng: Random, *, based_on: LabReply
    ) -> LabReply:
        return await client.delete(self.target(key, client.draw_node(rng)), based_on=based_on)

    async def _preload(
        self, writers: Mapping[str, LabClient], payload: str = "", *, returning: bool = True
    ) -> dict[str, LabReply]:
        """Write each key once with its client, without a context, and return the replies by key.

        With `returning`, the replies have contexts for the next writes. A write that timed out may
        have taken effect, so a retry reads the key first, and replaces whatever it finds.

        Raises:
            ClusterError: a write failed repeatedly.
        """
        room = asyncio.Semaphore(_PRELOADS_AT_ONCE)

        async def of(number: int, key: str) -> LabReply:
            client = writers[key]
            attempts = count()

            async def write_through_next_node() -> LabReply:
                attempt = next(attempts)
                target = self.target(key, client.nodes[(number + attempt) % len(client.nodes)])
                found = await client.get(target, note=PRELOAD) if attempt else None
                if found and not found.is_ok:
                    return found
                return await client.put(
                    target,
                    based_on=found if found and found.shown else None,
                    payload=payload,
                    returning=returning,
                    indexed=self.is_indexed,
                    note=PRELOAD,
                )

            async with room:
                reply = await retry_until(write_through_next_node, lambda reply: reply.is_ok)
            if not reply.is_ok:
                raise ClusterError(
                    f"failed to preload key {key} in bucket {self.bucket} ({reply.error})"
                )
            return reply

        async with first_error_task_group() as group:
            writes = {key: group.create_task(of(n, key)) for n, key in enumerate(writers)}
        return {key: write.result() for key, write in writes.items()}


def assign_writers(keys: Sequence[str], clients: Mapping[str, LabClient]) -> dict[str, LabClient]:
    """A writer for each key; the clients take turns."""
    return dict(zip(keys, cycle(clients.values())))
