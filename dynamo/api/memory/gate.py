"""Makes a client's key request reserve memory before it reads or writes a large value.

A request for a large value always runs in a task, so the gate stands at the start of those tasks,
and costs batched requests nothing. Only the node that received a request makes it wait, because
queued requests from peers could deadlock.

A request never waits while it holds a state, which the proof in `node/tombstones/collector.py`
forbids. A read that finds an unexpectedly large value discards its replies, waits, and starts
again. A delete or touch keeps the lease of its read for its write.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.waits import has_input_ended, wait_of
from dynamo.api.memory.budget import MemoryBudget
from dynamo.api.memory.buffers import Reservation
from dynamo.api.memory.sizes import ValueSizes
from dynamo.api.memory.work_queue import Lease
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Key
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest, WriteRequest
from dynamo.node.requests.phases import QUEUED, ROUTED
from dynamo.node.requests.reads.quorum_read import MemoryNeeded
from dynamo.node.requests.writes.quorum_write import QuorumWrite

_T = TypeVar("_T")

REDIS_GROUP: Final = REDIS_TYPE
"""All Redis databases form one group, because input is charged before it is parsed."""

_ROUTED_UPDATE_PATIENCE_S: Final = 2.0  # its time limit for sending is already running
_LAST_REPLICA_S_MAX: Final = 2.0
_STALLED_REPLICA_S: Final = 0.025
"""A replica counts as stalled if two others have stored a write this much earlier."""


def group_of(key: Key) -> Hashable:
    """The group with which a key's requests share a queue."""
    return REDIS_GROUP if key.bucket_type == REDIS_TYPE else (key.bucket_type, key.bucket)


class MemoryGate:
    """Runs key requests within the memory budget.

    Attributes:
        kept: by task, the lease of a read whose write is still to come.
    """

    def __init__(self, budget: MemoryBudget, sizes: ValueSizes) -> None:
        self.kept: dict[object, Lease] = {}
        self._budget = budget
        self._sizes = sizes
        self._leases: dict[AnyKeyRequest, Lease] = {}
        self._awaiting_replicas: set[Lease] = set()  # as of the last `_check_replicas`
        self._is_replica_check_due = False

    def release_kept(self) -> None:
        """End the current task's delete or touch."""
        if (lease := self.kept.pop(asyncio.current_task(), None)) is not None:
            self._budget.work.release(lease)

    async def run(
        self, request: AnyKeyRequest, execute: Callable[[AnyKeyRequest], Awaitable[_T]]
    ) -> _T:
        """Await `execute(request)` once there is memory for the request's value.

        Raises:
            Overloaded: the request timed out while waiting, and had no effect.
        """
        if request.owner in self.kept:
            return await execute(request)
        size_bytes = self._size_to_reserve(request)
        if type(request) is KeyRequest:  # a write cannot start again
            request.reserve_for_value = self._try_reserve
        try:
            while True:
                if size_bytes >= LARGE_STATE_BYTES_MIN and not self._try_reserve(
                    request, size_bytes
                ):
                    await self._wait(request, size_bytes)
                try:
                    return await execute(request)
                except MemoryNeeded as needed:
                    size_bytes = needed.size_bytes
                    needed.__traceback__ = None  # a cycle through it would keep the value alive
                    request.reply_trace = None  # it refers to the discarded replies
        finally:
            request.reserve_for_value = None
            if request in self._leases:
                self._finish(request, self._leases.pop(request))

    def _size_to_reserve(self, request: AnyKeyRequest) -> int:
        if request.phase not in (QUEUED, ROUTED) or request.error is not None:
            return 0  # a batch has already sent it to the replicas
        sizes = self._sizes
        size_bytes = 0
        if sizes.stored.exist or sizes.seen:
            size_bytes = sizes.expected_bytes(request.key, request.encoded)
        if not isinstance(request, WriteRequest):
            return size_bytes
        if not request.change_bytes:  # no batch has measured it
            with suppress(OverflowError):
                return max(size_bytes, request.steps.size_bytes(request))
        return max(size_bytes, request.change_bytes)

    def _work_bytes(self, request: AnyKeyRequest, size_bytes: int) -> int:
        """A read of this node's own copy counts half, because no peer handles the value."""
        writes = isinstance(request, WriteRequest) or request.precedes_write
        if writes or request.encoded not in self._sizes.stored:
            return size_bytes
        return size_bytes // 2

    def _response_reservation(self, request: AnyKeyRequest) -> Reservation | None:
        source = request.source
        if request.returns_value and isinstance(source, ClientSource) and source.link is not None:
            return source.reserve_in(self._budget.buffers)
        return None

    def _try_reserve(self, request: AnyKeyRequest, size_bytes: int) -> bool:
        work = self._budget.work
        work_bytes = self._work_bytes(request, size_bytes)
        if (lease := self._leases.get(request)) is not None:
            if work_bytes <= 2 * lease.size_bytes:  # sizes are estimates
                return True
            work.release(self._leases.pop(request))
        lease = work.try_acquire(group_of(request.key), work_bytes)
        return lease is not None and self._hold_if_response_fits(request, lease, size_bytes)

    def _hold_if_response_fits(self, request: AnyKeyRequest, lease: Lease, size_bytes: int) -> bool:
        response = self._response_reservation(request)
        # A pipeline that holds replies already must not wait for more, or two could deadlock.
        if (
            response is None
            or response.output_bytes
            or response.try_output_in_turn(lease.group, size_bytes)
        ):
            self._leases[request] = lease
            if isinstance(request, WriteRequest):
                self._schedule_replica_check()
            return True
        self._budget.work.release(lease)
        return False

    async def _wait(self, request: AnyKeyRequest, size_bytes: int) -> None:
        """Wait for memory, and then check that a write is still wanted."""
        clock_s = asyncio.get_running_loop().time
        patience_s = (request.deadline_s - clock_s()) / 2
        client = request.source
        writes = isinstance(request, WriteRequest) or request.precedes_write
        if not isinstance(client, ClientSource):
            await self._reserve(request, size_bytes, patience_s)
            return
        wait = wait_of(client)
        if not writes:
            async with wait.for_memory(request):
                await self._reserve(request, size_bytes, patience_s)
            return
        async with wait.for_memory(request, partial(self._budget.work.end_patience, request)):
            await self._reserve(request, size_bytes, 0.0 if has_input_ended(client) else patience_s)
            check = client.has_command_started
            has_started = check is not None and check(request)
            if error := wait.late_write_error(has_command_started=has_started):
                raise error

    async def _reserve(self, request: AnyKeyRequest, size_bytes: int, patience_s: float) -> None:
        clock_s = asyncio.get_running_loop().time
        began_s = clock_s()
        group = group_of(request.key)
        is_upload = False
        if isinstance(request, WriteRequest):
            is_upload = request.change_bytes >= size_bytes // 2
            if request.steps.reads_first and request.phase is ROUTED:
                patience_s = min(patience_s, _ROUTED_UPDATE_PATIENCE_S)
        while True:
            lease = await self._budget.work.acquire(
                group,
                self._work_bytes(request, size_bytes),
                began_s + patience_s - clock_s(),
                request.deadline_s - clock_s(),
                is_upload=is_upload,
                owner=request,
            )
            if self._hold_if_response_fits(request, lease, size_bytes):
                break
            if (response := self._response_reservation(request)) is not None:
                await response.wait_for_output(group, size_bytes, request.deadline_s - clock_s())
        # No primary was asked during the wait, so it must not use up their grace period.
        waited_s = clock_s() - began_s
        request.began_s += waited_s
        request.first_step_began_s += waited_s

    def _schedule_replica_check(self) -> None:
        if not self._is_replica_check_due:
            self._is_replica_check_due = True
            asyncio.get_running_loop().call_later(_STALLED_REPLICA_S, self._check_replicas)

    def _check_replicas(self) -> None:
        """Keep the writes that only await a stalled replica from holding up other requests."""
        self._is_replica_check_due = False
        earlier = self._awaiting_replicas
        self._awaiting_replicas = set()
        for request, lease in self._leases.items():
            if lease.expiry is None or not isinstance(request, WriteRequest):
                continue
            if lease in earlier:
                self._budget.work.leave_window(lease)
                if isinstance(request.source, ClientSource) and request.source.ticket is not None:
                    request.source.ticket.expires_s = 0.0  # frees its seats at the next beat
                continue
            self._schedule_replica_check()
            if isinstance(request.phase, QuorumWrite) and len(request.phase.stored_by) >= 2:
                self._awaiting_replicas.add(lease)

    def _finish(self, request: AnyKeyRequest, lease: Lease) -> None:
        release = partial(self._budget.work.release, lease)
        if isinstance(request, WriteRequest):
            self._sizes.record(request.key, request.encoded, request.change_bytes)
        if request.precedes_write and request.on_done is not None:
            self.kept[request.owner] = lease
        elif isinstance(request.phase, QuorumWrite):
            request.phase.call_when_settled(release, _LAST_REPLICA_S_MAX)
        else:
            release()
