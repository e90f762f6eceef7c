"""This node's votes on placements (`core/rebalancing/paxos.py`).

A vote counts only once it is on disk.

Each disk has a random id, which the placement lists for each member. A node that has lost its disk
generates a new id, which shows the other nodes that it has forgotten its votes, and shows the node
itself that it has lost data. A node whose disk was rolled back may have forgotten votes without
knowing it. After every start, a node therefore votes as if it had lost its disk until enough peers
have confirmed that the disk is current (`membership/rollback_check.py`).
"""

import contextlib
from typing import Final

from dynamo.core.cluster.gossip_records import decode_gossip_record
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.paxos import (
    AcceptorState,
    Ballot,
    Vote,
    VoteRequest,
    decode_acceptor_state,
    encode_acceptor_state,
)
from dynamo.errors import CodecError, Overloaded, StaleEpoch, StorageError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.node.membership.rollback_check import RollbackCheck
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.rpc.messages.placement import AskVote, VoteReply
from dynamo.storage.engine import Engine, OnCommit, PutRow
from dynamo.storage.tables import Table

_KEY: Final = b"votes"
"""The key of the `META` row with the disk's id, the cluster's `born_ms`, and the Paxos promises."""

_ID_BYTES: Final = 8
_HEAD_BYTES: Final = _ID_BYTES + 8


class VoteRecord:
    """The stored record of this node's votes on partition placements.

    Attributes:
        disk_id: identifies this node's disk; b"" until it is stored there.
        born_ms: the creation time, and so the id, of the cluster in which the promises were made.
        promises: the newest promises, which are on disk or being committed.
    """

    def __init__(self, engine: Engine) -> None:
        """Load the votes that this node stored before its restart.

        A damaged record is treated like a lost disk: the votes and the disk's id are forgotten.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._engine = engine
        row = engine.get(Table.META, _KEY) or b""
        try:
            self.disk_id, self.promises = row[:_ID_BYTES], decode_acceptor_state(row[_HEAD_BYTES:])
        except CodecError:
            self.disk_id = b""
            self.promises = AcceptorState()
        self.born_ms = int.from_bytes(row[_ID_BYTES:_HEAD_BYTES], "big")

    def store_promises(self, disk_id: bytes, on_commit: OnCommit) -> None:
        """Write the record to disk under `disk_id`, which is adopted once the commit succeeds."""

        def ended(error: StorageError | None) -> None:
            if error is None:
                self.disk_id = disk_id
            on_commit(error)

        row = disk_id + self.born_ms.to_bytes(8, "big") + encode_acceptor_state(self.promises)
        self._engine.commit([PutRow(Table.META, _KEY, row)], ended)


class Voter(Part):
    """Votes on placements."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        rebuild: RebuildTracker,
        rollback_check: RollbackCheck,
        record: VoteRecord,
    ) -> None:
        self.record = record
        self._view = view
        self._disk_was_lost = rebuild.begin_after_disk_loss
        self._rollback_check = rollback_check
        self._drawn = record.disk_id or ctx.rng.randbytes(_ID_BYTES)
        view.on_placement.append(self._check_member)

    def handlers(self) -> Handlers:
        return {AskVote: self._on_ask}

    @property
    def disk_id(self) -> bytes:
        """Identifies this node's disk; b"" until it is stored there."""
        return self.record.disk_id

    @property
    def has_pending_proposal(self) -> bool:
        """Whether this node has accepted a proposal for the next epoch that is not in use yet."""
        promises = self.record.promises
        return bool(promises.value) and promises.epoch == self._view.ring.epoch + 1

    @property
    def disk_id_for_vote(self) -> bytes:
        """The disk id to send with a vote; b"" while earlier votes may have been forgotten."""
        return self._drawn if self._rollback_check.has_passed else b""

    def store_disk_id(self) -> None:
        """Begin to store the disk's id unless it is stored.

        After a failure, the next call retries.
        """
        if not self.disk_id:
            with contextlib.suppress(Overloaded, StorageError):
                self.store_promises(lambda _error: None)

    def _check_member(self) -> None:
        placement = self._view.placement
        me = self._view.me
        if me in placement.members and not placement.remembers_votes(me, self._drawn):
            self._disk_was_lost()

    def _on_ask(self, request: AskVote, incoming: IncomingCall) -> None:
        ballot = Ballot(request.number, NodeId(request.by))
        vote = self.vote(VoteRequest(request.epoch + 1, ballot, request.placement or None))
        given = VoteReply(self.disk_id_for_vote, *vote.promised, *vote.accepted, vote.value)
        self.store_promises(lambda error: incoming.respond(given if error is None else error))

    def vote(self, request: VoteRequest) -> Vote:
        """Vote on a proposed placement.

        The vote counts only once `store_promises` has made it durable.

        Raises:
            StaleEpoch: the request is not about the next placement of this cluster.
            CodecError: its ballot or its placement is not valid.
        """
        now = self._view.placement
        if request.epoch != now.epoch + 1:
            raise StaleEpoch(
                f"cannot vote on epoch {request.epoch}: the current epoch is {now.epoch}"
            )
        if request.value is not None:
            proposed = decode_placement(decode_gossip_record(request.value))
            next_one = request.epoch, now.born_ms, len(now.replicas)
            if (proposed.epoch, proposed.born_ms, len(proposed.replicas)) != next_one:
                raise CodecError(f"proposed placement does not follow epoch {now.epoch}")
        if self.record.born_ms != now.born_ms:
            self.record.born_ms = now.born_ms
            self.record.promises = AcceptorState()
        try:
            self.record.promises, vote = self.record.promises.vote(request)
        except ValueError as error:
            raise CodecError(str(error)) from error
        return vote

    def store_promises(self, on_commit: OnCommit) -> None:
        """Store the newest Paxos promises, which include all that were made before.

        Raises:
            Overloaded: too many writes are waiting for the disk.
        """
        self.record.store_promises(self._drawn, on_commit)
