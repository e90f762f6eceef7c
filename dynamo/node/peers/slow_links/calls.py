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
from functools import partial
from typing import Any, Final

from dynamo.errors import DynamoError, NotReady, Overloaded, PeerError, PeerLost, PeerUnreachable
from dynamo.node.context import NodeContext
from dynamo.node.transfers.measured_link import MeasuredLink
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.node.transfers.pieces import PieceTransfer
from dynamo.node.transfers.staging import StagedTransfer
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.frames import encode_enclosed, parse_enclosed_reply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import R, Reply, Request
from dynamo.rpc.messages.replicas import ReplicaGet, ReplicaGetPart, ReplicaPut
from dynamo.rpc.messages.transfers import (
    DropTransfer,
    EnclosedCall,
    EnclosedReply,
    ReadPiece,
    StorePiece,
)

OUTAGE_S_MAX: Final = 30.0
"""How long a repair can be interrupted and still resume, and how long it waits for its turn."""

PIECES_MAX: Final = 8
"""The most pieces of one transfer in flight."""

PIECE_BYTES_MIN: Final = 2**10
PIECE_BYTES_MAX: Final = 2**20
"""Limits the time that the event loop spends on one piece."""

_PIECES_PER_WINDOW: Final = 4

YIELD_S: Final = 5.0
"""How long a repair waits before it fails, if another node is already sending its key.

Without the wait, its caller would keep reading the large state from the disk to try again.
"""

_TRAFFIC_LANES: Final = {
    Lane.CLIENT: (TrafficLane.WRITES, TrafficLane.WRITES),
    Lane.BACKGROUND: (TrafficLane.REPAIR, TrafficLane.LARGE),
}
"""The parts of the window that each lane's whole messages and pieces occupy."""


class KeyIsArriving(Overloaded):
    """The peer is already receiving the key of this transfer from another node."""


class ReplyLost(PeerLost):
    """The peer has rejected a repeated message, perhaps because it has handled the first copy."""


def _can_resume_after(error: DynamoError) -> bool:
    return isinstance(error, PeerError) and not isinstance(error, ReplyLost)


def may_have_large_reply(request: Request[Any]) -> bool:
    """Whether a request can return states, chunks, or a long list of keys or gossip records."""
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
        self._reply_expires_s = 0.0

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
        enclosed = await self._upload() if self._is_large() else None
        if enclosed is None and not may_have_large_reply(request):
            reply: Reply = await self._send_whole(request)
            return reply
        if enclosed is None:
            enclosed = await self._send_enclosed(encode_enclosed(request))
        if enclosed.data:
            return parse_enclosed_reply(enclosed.data, request)
        return await self._download(enclosed.size_bytes)

    def _is_large(self) -> bool:
        return payload_bytes(self.request) > self._whole_bytes_max()

    def _whole_bytes_max(self) -> int:
        bytes_max = self._link.whole_bytes_max(is_repair=self._is_background)
        return min(bytes_max, self._ctx.config.siblings_bytes_max // 2)

    # -- the message that has an effect ----------------------------------------------------------

    async def _send_enclosed(self, data: bytes = b"") -> EnclosedReply:
        call = EnclosedCall(self._transfer_id, data, self._whole_bytes_max())
        return await self._send_whole(call)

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

    # -- a request in pieces ---------------------------------------------------------------------

    async def _upload(self) -> EnclosedReply | None:
        """Returns None, and sends nothing, if the request fits the window when its turn comes."""
        try:
            async with self._transfer_slot():
                if not self._is_large():
                    return None
                with self._staging(payload_bytes(self.request)):
                    return await self._stage_and_conclude(encode_enclosed(self.request))
        except KeyIsArriving as error:
            text = str(error)
        await asyncio.sleep(YIELD_S)
        raise self._failure(text)

    async def _stage_and_conclude(self, data: bytes) -> EnclosedReply:
        with self._transfer(len(data), is_upload=True) as upload:
            try:
                await upload.retry(partial(self._stage_at_peer, upload, data), _can_resume_after)
                return await upload.retry(self._send_enclosed, _can_resume_after)
            except BaseException:
                self._drop_at_peer()
                raise

    async def _stage_at_peer(self, upload: PieceTransfer, data: bytes) -> None:
        node = self._link.node

        async def store(offset: int, piece: bytes, key: bytes = b"") -> int:
            message = StorePiece(self._transfer_id, key, len(data), offset, piece)
            stored = await self._call_for_piece(message, len(piece))
            if stored.is_taken:
                raise KeyIsArriving(f"{node} is receiving this key from another node")
            return stored.size_bytes

        async def store_piece(offset: int, size_bytes: int) -> None:
            await store(offset, data[offset : offset + size_bytes])

        is_own_copy = isinstance(self.request, ReplicaPut) and not self.request.stands_in_for
        try:
            staged_bytes = await store(0, b"", self._repaired_key() if is_own_copy else b"")
            if staged_bytes < upload.arrived_bytes:
                # The state may have changed since it was read, so the caller begins again.
                raise Overloaded(f"{node} has discarded the earlier pieces of a transfer")
            await upload.move_from(min(staged_bytes, len(data)), store_piece)
        except (PeerLost, NotReady) as error:
            # Pieces have no effect, so the request has certainly had none.
            raise PeerUnreachable(str(error)) from None

    # -- a reply in pieces -----------------------------------------------------------------------

    async def _download(self, size_bytes: int) -> Reply:
        futile_reads = self._link.futile_reads
        is_paced = not (self._is_background or self.request.is_write)
        try:
            if is_paced:
                await futile_reads.admit(size_bytes)
            async with self._transfer_slot():
                with (
                    self._staging(size_bytes) as staged,
                    self._transfer(size_bytes, is_upload=False) as download,
                    futile_reads.observing(download) if is_paced else nullcontext(),
                ):
                    if key := self._repaired_key():
                        self._ctx.slow_links.record_arrival(key, self._transfer_id, staged)
                    await download.retry(partial(self._fetch, download, staged), _can_resume_after)
                    return parse_enclosed_reply(staged.data, self.request)
        except DynamoError as error:
            # If only this node's memory is short, a stand-in must not replace the peer.
            kind = Overloaded if is_paced and type(error.__cause__) is Overloaded else PeerLost
            raise kind(f"failed to fetch a reply from {self._link.node}: {error}") from None
        finally:
            self._drop_at_peer()

    async def _fetch(self, download: PieceTransfer, staged: StagedTransfer) -> None:
        await download.move_from(len(staged.data), partial(self._fetch_piece, staged))
        # The peer held the reply's keys when it sent the latest piece. So the reply is as safe to
        # use as one that was sent whole at that time, within the same time limit.
        if self._ctx.clock_s() >= self._reply_expires_s:
            raise NotReady(f"the reply from {self._link.node} has expired")

    async def _fetch_piece(self, staged: StagedTransfer, offset: int, size_bytes: int) -> None:
        ctx = self._ctx
        expires_s = ctx.clock_s() + ctx.cluster.stragglers_s_max
        request = ReadPiece(self._transfer_id, offset, size_bytes)
        piece = await self._call_for_piece(request, size_bytes)
        if len(piece.data) != size_bytes:
            raise NotReady(f"{self._link.node} sent a piece of the wrong size")
        staged.add_piece(offset, piece.data, ctx.clock_s())
        self._reply_expires_s = expires_s
        if self._is_background:
            for listener in ctx.slow_links.on_piece_fetched:
                listener()

    # -- both directions -------------------------------------------------------------------------

    async def _call_for_piece(self, message: Request[R], size_bytes: int) -> R:
        timeout_s = self._ctx.cluster.stragglers_s_max
        return await self._link.call(message, timeout_s, self._piece_lane, size_bytes)

    def _piece_bytes(self) -> int:
        size_bytes = max(self._link.window.size_bytes // _PIECES_PER_WINDOW, PIECE_BYTES_MIN)
        return min(size_bytes, PIECE_BYTES_MAX, self._ctx.config.siblings_bytes_max // 2)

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
    def _staging(self, size_bytes: int) -> Iterator[StagedTransfer]:
        staging = self._ctx.slow_links.staging
        try:
            staged = staging.reserve(self._transfer_id, size_bytes)
        except Overloaded as error:
            raise self._failure(str(error)) from error
        try:
            yield staged
        finally:
            staging.drop(self._transfer_id)

    @contextmanager
    def _transfer(self, size_bytes: int, *, is_upload: bool) -> Iterator[PieceTransfer]:
        """Begin a transfer, and show it in reports while it runs."""
        link = self._link
        transfer = PieceTransfer(
            window=link.window,
            lane=self._piece_lane,
            size_bytes=size_bytes,
            piece_bytes=self._piece_bytes,
            pieces_max=PIECES_MAX,
            outage_s_max=OUTAGE_S_MAX if self._is_background else 0.0,  # a client cannot wait
            is_upload=is_upload,
            # A reset before the first piece must not end a repair whose other transfers resume.
            advanced_s=link.piece_arrived_s,
        )
        link.transfers.append(transfer)
        try:
            yield transfer
        finally:
            link.transfers.remove(transfer)

    def _drop_at_peer(self) -> None:
        """Let the peer free its memory. If this message is lost, the transfer expires there."""
        self._link.notify(DropTransfer(self._transfer_id))
