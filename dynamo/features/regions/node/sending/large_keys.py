"""Sends the keys whose states exceed the link's congestion window, so small ones need not wait.

A key stays here until it has arrived. Keys of similar size are sent in sequence, and different size
classes in parallel. A state goes in pieces (`pieces.py`). After a failure both the key and its
sender back off for a random time, the key for longer each time, so the nodes that share a link take
turns.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from dynamo.core.chunks.heads import bytes_with_chunks, root_chunk_ids_in_encoded
from dynamo.core.ids import decode_key
from dynamo.core.regions.region_config import RegionId
from dynamo.core.reports.regions import SlowKey
from dynamo.errors import DynamoError
from dynamo.features.regions.messages.requests import RegionPut, RegionReadDigests
from dynamo.features.regions.node.sending.pieces import RegionStateTransfer
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.context import NodeContext
from dynamo.node.tasks import Tasks
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.replicas import KEYS_MAX
from dynamo.storage.tree_index import state_digest

RETRY_S: Final = 1.0
DOUBLINGS_MAX: Final = 5
"""How often the retry delay of a failing key doubles."""

SLOW_S: Final = 10.0
"""A key that has waited this long is named in the status report."""


@dataclass(slots=True)
class _UnsentKey:
    """A large key that waits to be sent to another region.

    Attributes:
        size_bytes: the size of its state when that was last read.
        since_s: the time of its oldest write that may not have arrived.
        is_paced: anti-entropy has found the key, so sending it is rate-limited.
        again_s: the time of its oldest write after the state was last read.
        due_s: it is not tried before this time.
        failures: the attempts in a row that have failed without progress.
        problem: why the last of these has failed.
        arrived_bytes: how much had arrived by the end of the last attempt.
        transfer: the current attempt, if it goes in pieces.
    """

    size_bytes: int
    since_s: float
    is_paced: bool
    again_s: float = math.inf
    due_s: float = 0.0
    failures: int = 0
    problem: str = ""
    arrived_bytes: int = 0
    transfer: RegionStateTransfer | None = None


class LargeKeySender:
    """Sends the large keys of one shared bucket to one region, and retries until they arrive.

    Attributes:
        losses: counts the keys that this node did not hold any more when they were due to be sent.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        origin: bytes,
        region: RegionId,
        tasks: Tasks,
        on_loss: Callable[[float], None],
    ) -> None:
        """`on_loss` gets the time of the oldest unsent write of each key counted in `losses`."""
        self.losses = 0
        self._on_loss = on_loss
        self._ctx = ctx
        self._services = services
        self._local = services.local
        self._link = services.link
        self._origin = origin
        self._region = region
        self._contact = services.link.connection_state(region)
        self._tasks = tasks
        self._rng = ctx.rng
        self._sender = ctx.rng.getrandbits(63)
        self._keys: dict[bytes, _UnsentKey] = {}
        self._by_size: dict[int, dict[bytes, _UnsentKey]] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def __contains__(self, key: bytes) -> bool:
        return key in self._keys

    @property
    def oldest_write_s(self) -> float:
        """The time of the oldest write that waits here; infinite without one."""
        return min((large_key.since_s for large_key in self._keys.values()), default=math.inf)

    def slowest_key(self) -> SlowKey | None:
        """The key that has waited longest, if it has waited at least `SLOW_S`."""
        key = min(self._keys, key=lambda candidate: self._keys[candidate].since_s, default=None)
        if key is None or self._ctx.clock_s() < (waiting := self._keys[key]).since_s + SLOW_S:
            return None
        bucket_type, bucket, name = (part.decode(errors="replace") for part in decode_key(key))
        progress = waiting.transfer.progress if waiting.transfer else waiting
        return SlowKey(
            bucket=f"{bucket_type}/{bucket}",
            key=name,
            size_bytes=waiting.size_bytes,
            arrived_bytes=progress.arrived_bytes,
            waited_ms=self._ctx.ms_since(waiting.since_s),
            problem=waiting.problem,
        )

    def add(self, key: bytes, size_bytes: int, since_s: float, *, is_paced: bool) -> None:
        """Queue an encoded key that is not queued yet. `since_s` is the time of its write."""
        size_class = size_bytes.bit_length() // 3
        if size_class not in self._by_size:
            self._tasks.spawn(self._send_all(size_class), "large keys for a region")
        self._keys[key] = _UnsentKey(size_bytes, since_s, is_paced)
        self._by_size.setdefault(size_class, {})[key] = self._keys[key]

    def on_rewrite(self, key: bytes, since_s: float) -> None:
        """Note that a queued key may have been written again at `since_s`."""
        waiting = self._keys[key]
        waiting.since_s = min(waiting.since_s, since_s)
        waiting.again_s = min(waiting.again_s, since_s)

    def on_shrink(self, key: bytes) -> None:
        """Cancel the transfer of a key's large state, because a small state has replaced it."""
        if waiting := self._keys.get(key):
            waiting.size_bytes = waiting.failures = waiting.due_s = 0
            if waiting.transfer:
                waiting.transfer.is_wanted = False

    async def _send_all(self, size_class: int) -> None:
        keys = self._by_size[size_class]
        try:
            while keys:
                # All shared buckets use one lock per size class, which bounds the states in memory.
                async with self._contact.turns[size_class]:
                    due = list(self._due_keys(keys))
                    pauses_s = await asyncio.gather(*(self._try_send(key, keys) for key in due))
                await asyncio.sleep(max(pauses_s, default=RETRY_S / 2))
        finally:
            # Keys are left only after a bug or at shutdown.
            for key in self._by_size.pop(size_class):
                self._give_up(key)

    def _due_keys(self, keys: dict[bytes, _UnsentKey]) -> Iterator[bytes]:
        """The next key that is due, and as many more as fit the current congestion window."""
        now_s = self._ctx.clock_s()
        free_bytes = self._contact.window.size_bytes
        count = 0
        if not self._link.can_replicate_to(self._origin, self._region):
            return
        for key, large_key in keys.items():
            if large_key.due_s <= now_s:
                free_bytes = free_bytes - large_key.size_bytes
                count = count + 1
                if count > KEYS_MAX or (free_bytes < 0 and count > 1):
                    return
                yield key

    async def _try_send(self, key: bytes, keys: dict[bytes, _UnsentKey]) -> float:
        """Try once to send a key, and requeue it last if needed. Returns how long to pause."""
        waiting = keys[key]
        try:
            await self._send(key, waiting)
            pause_s = 0.0
        except DynamoError as error:
            pause_s = self._record_failure(waiting, error)
        waiting.transfer = None
        del keys[key]
        if waiting.since_s == math.inf:
            del self._keys[key]
        elif key in self._keys:
            keys[key] = waiting
        return pause_s

    def _record_failure(self, waiting: _UnsentKey, error: DynamoError) -> float:
        ctx = self._ctx
        transfer = waiting.transfer
        arrived_bytes = transfer.progress.arrived_bytes if transfer else 0
        if transfer and (arrived_bytes > waiting.arrived_bytes or not transfer.is_wanted):
            waiting.arrived_bytes = arrived_bytes
            waiting.failures = 0
            waiting.problem = ""
            return RETRY_S
        waiting.problem = str(error)
        backoff = 2 ** min(waiting.failures, DOUBLINGS_MAX) * self._rng.uniform(1, 2)
        waiting.failures = waiting.failures + 1
        waiting.due_s = ctx.clock_s() + backoff * RETRY_S
        return self._rng.uniform(0, 3 * RETRY_S)

    async def _send(self, key: bytes, waiting: _UnsentKey) -> None:
        ctx = self._ctx
        window = self._contact.window
        await self._local.prefetch([key])
        has_it = waiting.size_bytes > window.size_bytes and await self._region_has_key(key, waiting)
        if not has_it:
            await window.admit(TrafficLane.LARGE, partial(self._local.fetch_if_large, key))
            if not (state := await self._local.run_step(self._read, key, waiting)):
                self._give_up(key)
                return
            page = RegionPut(self._origin, [key], [state])
            transfer = RegionStateTransfer(
                ctx, self._services, self._region, page, is_paced=waiting.is_paced
            )
            if root_chunk_ids_in_encoded(state):
                waiting.transfer = transfer
                await transfer.send_collection(waiting.arrived_bytes)
            elif len(state) <= window.size_bytes:
                await self._local.send_states(
                    self._region, page, TrafficLane.LARGE, is_paced=waiting.is_paced
                )
            else:
                waiting.transfer = transfer
                is_sent = await transfer.send_pieces(self._sender)
                # Delay the next transfer of this key, so that another node that waits to send it
                # gets a turn.
                waiting.due_s = ctx.clock_s() + (3 if is_sent else 1) * RETRY_S
                if not is_sent:
                    return
                self._local.counts.keys_sent += 1
        waiting.since_s = waiting.again_s
        waiting.failures = 0
        waiting.problem = ""
        waiting.arrived_bytes = 0

    def _read(self, key: bytes, waiting: _UnsentKey) -> bytes:
        """The state of a key; b"" if only other replicas have it."""
        state = self._local.state_of(key)
        waiting.size_bytes = bytes_with_chunks(state)
        waiting.again_s = math.inf
        return state

    async def _region_has_key(self, key: bytes, waiting: _UnsentKey) -> bool:
        """Whether a quorum in the other region already has this node's state of the key.

        Another node may have sent it.
        """
        await self._local.fetch_if_large(key)
        digest = state_digest(key, await self._local.run_step(self._read, key, waiting))
        if not (digest and self._link.can_replicate_to(self._origin, self._region, [key])):
            return False
        try:
            held = await self._link.call(self._region, RegionReadDigests(self._origin, "", [key]))
        except DynamoError:
            return False
        return held.digests == [digest]

    def _give_up(self, key: bytes) -> None:
        self.losses += 1
        self._on_loss(self._keys.pop(key).since_s)
