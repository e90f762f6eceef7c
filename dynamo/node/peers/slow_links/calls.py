"""Makes one call over a measured link, in as many messages as the link requires.

    StorePiece ...   a large request is staged at the peer, where it has no effect
    EnclosedCall     the peer handles the request by the usual rules, and sends its reply
    ReadPiece ...    or it stages a large reply, which is then fetched
    DropTransfer     the peer frees what it still has staged

`handler.py` is the other side.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Any, Final

from dynamo.errors import DynamoError, Overloaded, PeerError, PeerLost, PeerUnreachable
from dynamo.node.context import NodeContext
from dynamo.node.peers.slow_links.transfers import (
    OUTAGE_S_MAX,
    KeyIsArriving,
    PeerTransfer,
    ReplyDownload,
    ReplyLost,
    RequestUpload,
)
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.node.transfers.staging import StagedTransfer
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.frames import encode_enclosed, parse_enclosed_reply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import R, Reply, Request
from dynamo.rpc.messages.replicas import ReplicaGet, ReplicaGetPart, ReplicaPut
from dynamo.rpc.messages.transfers import DropTransfer, EnclosedCall, EnclosedReply

YIELD_S: Final = 5.0
"""How long a repair waits before it fails, if another node is already sending its key.

Without the wait, its caller would keep reading the large state from the disk to try again.
"""

_TRAFFIC_LANES: Final = {
    Lane.CLIENT: (TrafficLane.WRITES, TrafficLane.WRITES),
    Lane.BACKGROUND: (TrafficLane.REPAIR, TrafficLane.LARGE),
}
"""The parts of the window that each lane's whole messages and pieces occupy."""


def may_have_large_reply(request: Request[Any]) -> bool:
    """Whether a request can return states, chunks, or a long list of keys or gossiped records."""
    clock_only = getattr(request, "version_only", False)
    is_clock_only = all(clock_only) if isinstance(clock_only, list) else clock_only
    return request.has_large_reply and not is_clock_only


class SlowLinkCall:
    """One call over a measured link."""

    def __init__(
        self,
        ctx: NodeContext,
        link: MeasuredLink,
        request: Request[Any],
        timeout_s: float,
        transfer_id: int,
        lane: Lane,
    ) -> None:
        self.request = request
        self.lane = lane
        self._is_background = lane is Lane.BACKGROUND
        self._ctx = ctx
        self._link = link
        self._timeout_s = timeout_s
        self._until_s = ctx.clock_s() + timeout_s
        self._transfer_id = transfer_id
        self._whole_lane, self._piece_lane = _TRAFFIC_LANES[lane]
        self._may_have_effect = False

    async def run(self) -> Reply:
        """Make the call, and return its reply.

        Raises:
            DynamoError: the call has failed. The error is `definite` only if it had no effect.
        """
        if self._is_background:
            return await self._call()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._until_s):
                return await self._call()
        text = f"the request did not finish in time over {self._link.describe()}"
        raise PeerLost(text) if self._may_have_effect else PeerUnreachable(text)

    async def _call(self) -> Reply:
        request = self.request
        transfer_id = self._transfer_id
        enclosed = await self._upload(transfer_id) if self._is_large() else None
        if enclosed is None and not may_have_large_reply(request):
            reply: Reply = await self._send_whole(request)
            return reply
        if enclosed is None:
            enclosed = await self._send_enclosed(transfer_id, encode_enclosed(request))
        if enclosed.data:
            return parse_enclosed_reply(enclosed.data, request)
        return await self._download(transfer_id, enclosed.size_bytes)

    def _is_large(self) -> bool:
        return payload_bytes(self.request) > self._whole_bytes_max()

    def _whole_bytes_max(self) -> int:
        bytes_max = self._link.whole_bytes_max(is_repair=self._is_background)
        return min(bytes_max, self._ctx.config.siblings_bytes_max // 2)

    # -- the message that has an effect ----------------------------------------------------------

    async def _send_enclosed(self, transfer_id: int, data: bytes = b"") -> EnclosedReply:
        return await self._send_whole(EnclosedCall(transfer_id, data, self._whole_bytes_max()))

    async def _send_whole(self, message: Request[R]) -> R:
        link = self._link
        if self._is_background:
            async with self._waiting_for_link():
                await link.window.admit(self._whole_lane)
        kind = type(self.request)
        size_bytes = payload_bytes(message)
        if may_have_large_reply(self.request):
            size_bytes += link.reply_bytes.get(kind, link.window.size_bytes)
        timeout_s = self._timeout_s if self._is_background else self._until_s - self._ctx.clock_s()
        could_have_effect = self._may_have_effect
        self._may_have_effect = True
        try:
            reply = await link.call(message, timeout_s, self._whole_lane, size_bytes)
        except DynamoError as error:
            if could_have_effect and error.definite:
                lost = PeerLost if isinstance(error, PeerError) else ReplyLost
                raise lost(f"{link.node} did not reply to a request: {error}") from None
            self._may_have_effect = not error.definite
            raise
        link.reply_bytes[kind] = payload_bytes(reply)
        return reply

    @asynccontextmanager
    async def _waiting_for_link(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(OUTAGE_S_MAX):
                yield
        except TimeoutError:
            raise self._failure(f"other transfers occupy {self._link.describe()}") from None

    def _failure(self, text: str) -> DynamoError:
        return PeerLost(text) if self._may_have_effect else Overloaded(text)

    # -- pieces ----------------------------------------------------------------------------------

    async def _upload(self, transfer_id: int) -> EnclosedReply | None:
        """Returns None, and sends nothing, if the request fits the window when its turn comes."""
        request = self.request
        is_own_copy = isinstance(request, ReplicaPut) and not request.stands_in_for
        key = self._repaired_key() if is_own_copy else b""
        try:
            async with self._transfer_slot():
                if not self._is_large():
                    return None
                with self._staging(transfer_id, payload_bytes(request)):
                    upload = RequestUpload(
                        self._ctx,
                        self._link,
                        self._piece_lane,
                        transfer_id,
                        key,
                        encode_enclosed(request),
                        conclude=lambda: self._send_enclosed(transfer_id),
                    )
                    with self._running(upload, transfer_id):
                        return await upload.run()
        except KeyIsArriving as error:
            text = str(error)
        await asyncio.sleep(YIELD_S)
        raise self._failure(text)

    async def _download(self, transfer_id: int, size_bytes: int) -> Reply:
        futile_reads = self._link.futile_reads
        is_paced = not (self._is_background or self.request.is_write)
        try:
            if is_paced:
                await futile_reads.admit(size_bytes)
            async with self._transfer_slot():
                with self._staging(transfer_id, size_bytes) as staged:
                    if key := self._repaired_key():
                        self._ctx.slow_links.record_arrival(key, transfer_id, staged)
                    download = ReplyDownload(
                        self._ctx, self._link, self._piece_lane, transfer_id, staged
                    )
                    observing = futile_reads.observing(download) if is_paced else nullcontext()
                    with self._running(download, None), observing:
                        await download.run()
                    return parse_enclosed_reply(staged.data, self.request)
        except DynamoError as error:
            raise PeerLost(f"failed to fetch a reply from {self._link.node}: {error}") from None
        finally:
            self._drop_at_peer(transfer_id)

    def _repaired_key(self) -> bytes:
        """The key whose whole state this call repairs; b"" if it does something else."""
        request = self.request
        if self._is_background and isinstance(request, ReplicaPut | ReplicaGet | ReplicaGetPart):
            return request.key
        return b""

    @asynccontextmanager
    async def _transfer_slot(self) -> AsyncIterator[None]:
        slots = self._link.transfer_slots[self._piece_lane]
        async with self._waiting_for_link():
            await slots.acquire()
        try:
            yield
        finally:
            slots.release()

    @contextmanager
    def _staging(self, transfer_id: int, size_bytes: int) -> Iterator[StagedTransfer]:
        staging = self._ctx.slow_links.staging
        try:
            staged = staging.reserve(transfer_id, size_bytes)
        except Overloaded as error:
            raise self._failure(str(error)) from None
        try:
            yield staged
        finally:
            staging.drop(transfer_id)

    @contextmanager
    def _running(self, transfer: PeerTransfer[Any], dropped_id: int | None) -> Iterator[None]:
        """Show a transfer in reports while it runs. If it fails, drop `dropped_id` at the peer."""
        self._link.transfers.append(transfer)
        try:
            yield
        except BaseException:
            if dropped_id is not None:
                self._drop_at_peer(dropped_id)
            raise
        finally:
            self._link.transfers.remove(transfer)

    def _drop_at_peer(self, transfer_id: int) -> None:
        """Let the peer free its memory. If this message is lost, the transfer expires there."""
        self._link.notify(DropTransfer(transfer_id))
