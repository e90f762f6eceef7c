"""Merges states from a peer that include large collections whose chunks are not here yet.

A state waits in memory for its chunks at most `replica_timeout_s`, because an older one could bring
back a deleted value (`node/tombstones/collector.py`). Then it is read again, and only the chunks
that changed are fetched.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import NodeId
from dynamo.errors import ChunksMissing, Corrupted, DynamoError
from dynamo.node.calls import Send, await_commit_after_reads, call, raise_if_error
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.rpc.messages.chunks import TransferKind
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet
from dynamo.storage.engine import OnCommit
from dynamo.storage.objects import ObjectStore

KEYS_AT_ONCE: Final = 8
FETCHES_MAX: Final = 8
"""The most attempts to fetch a key that keeps changing. A later call continues the copy."""


class PulledCollectionMerger:
    """Merges fetched states for `StatePuller` when their chunks have to be fetched first."""

    def __init__(
        self, ctx: NodeContext, objects: ObjectStore, copier: ChunkCopier, send: Send
    ) -> None:
        self._me = ctx.me
        self._objects = objects
        self._copier = copier
        self._send = send
        self._timeout_s = ctx.config.replica_timeout_s

    async def merge(
        self,
        peer: NodeId,
        states: Sequence[tuple[bytes, bytes]],
        arrived_s: float,
        pace: TransferKind,
    ) -> None:
        """Fetch the chunks that a peer's states need, and merge the states durably.

        `states` has pairs of an encoded key and its state. A key that fails does not hold up the
        others.

        Raises:
            DynamoError: the peer or the disk has failed, or no node has a chunk.
        """
        errors: list[DynamoError] = []

        async def work(left: Iterator[tuple[bytes, bytes]]) -> None:
            for key, state in left:
                try:
                    await self._merge_one(peer, key, state, arrived_s, pace)
                except DynamoError as error:
                    errors.append(error.with_traceback(None))
                    if not isinstance(error, ChunksMissing):
                        return

        if await self._merge(
            [
                keyed_state
                for keyed_state in states
                if not root_chunk_ids_in_encoded(keyed_state[1])
            ],
            arrived_s,
        ):
            states = [
                keyed_state for keyed_state in states if root_chunk_ids_in_encoded(keyed_state[1])
            ]
        await asyncio.gather(*map(work, [iter(states)] * KEYS_AT_ONCE))
        raise_if_error(errors[0] if errors else None)

    def _is_fresh(self, arrived_s: float) -> bool:
        return asyncio.get_running_loop().time() <= arrived_s + self._timeout_s

    async def _merge(self, states: list[tuple[bytes, bytes]], arrived_s: float) -> bool:
        """Merge states durably unless they waited too long in memory. Returns whether it did."""

        def merge(on_done: OnCommit) -> bool:
            is_fresh = self._is_fresh(arrived_s)
            self._objects.merge_batch(states if is_fresh else (), on_done)
            return is_fresh

        return await await_commit_after_reads(self._objects.steps, merge)

    async def _merge_one(
        self, peer: NodeId, key: bytes, state: bytes, read_s: float, pace: TransferKind
    ) -> None:
        for _ in range(FETCHES_MAX):
            if not self._is_fresh(read_s):
                read_s = asyncio.get_running_loop().time()
                if (state := await self._read(peer, key)) == MISSING:
                    return
            with suppress(ChunksMissing):
                if await self._merge([(key, state)], read_s):
                    return
            await self._copier.copy_chunks_to(
                self._me, key, root_chunk_ids_in_encoded(state), first=[peer], pace=pace
            )
        raise ChunksMissing(
            f"large collection is changing faster than it can be copied from {peer}"
        )

    async def _read(self, peer: NodeId, key: bytes) -> bytes:
        try:
            return (
                await call(
                    self._send,
                    peer,
                    ReplicaGet(key, stands_in_for="", version_only=False),
                    self._timeout_s,
                )
            ).data
        except Corrupted:
            return MISSING
