"""Decides placements: this node's votes, and its proposals (`core/cluster/agreement.py`).

Votes are on disk before they are sent. The memory of votes has a random id, which the placement
lists for each member: a node that lost its disk draws another one, and does not count until an
epoch lists that.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Mapping
from typing import Final

from dynamo.core.cluster.agreement import (
    NO_BALLOT,
    Ballot,
    Promises,
    Proposal,
    Vote,
    VoteRequest,
    decode_promises,
    encode_promises,
)
from dynamo.core.cluster.facts import decode_fact, encode_fact
from dynamo.core.cluster.placement import Placement, decode_placement
from dynamo.core.ids import NodeId
from dynamo.errors import (
    CodecError,
    DynamoError,
    OutcomeUnknown,
    Overloaded,
    PlacementPassed,
    ProtocolError,
    StorageError,
)
from dynamo.node.calls import committed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.publishing import Publisher
from dynamo.node.part import Asked, Handlers, Job, Part
from dynamo.node.placement.epochs import Epochs
from dynamo.rpc.failures import to_failed
from dynamo.rpc.messages import AskVote, Reply, VoteGiven
from dynamo.storage.engine import Engine, OnCommit, Put, Table

log = logging.getLogger(__name__)

VOTER_BYTES: Final = 8

VOTE_S_MAX: Final = 2.0

TRIES: Final = 5
"""How often a proposal is made again after another node's was ahead of it."""

PAUSE_S_MAX: Final = 0.2
"""The longest pause before that, so that one of the two gets through."""

REMEMBER_S: Final = 10.0
"""Pause before a memory of votes that could not be stored is begun again."""

PUSHED_MAX: Final = 4096
"""A new placement is sent to everybody at once."""

_VOTER_KEY: Final = b"voter"
_PROMISES_KEY: Final = b"promises"


class Voting(Part):
    """Votes, and has placements decided.

    Attributes:
        voter: identifies the memory of this node's votes; b"" while it is not on disk.
    """

    def __init__(
        self,
        view: ClusterView,
        engine: Engine,
        epochs: Epochs,
        publisher: Publisher,
        rng: random.Random,
        *,
        disk_was_lost: Callable[[], None],
    ) -> None:
        """Load the votes of earlier starts.

        Args:
            view: the cluster.
            engine: the disk.
            epochs: sends requests to other nodes.
            publisher: publishes placements.
            rng: draws the id of the memory of votes, and pauses.
            disk_was_lost: called if the placement lists another memory of this node's votes.

        Raises:
            StorageError: the disk cannot be read.
        """
        self._view = view
        self._engine = engine
        self._epochs = epochs
        self._publisher = publisher
        self._rng = rng
        self._disk_was_lost = disk_was_lost
        self._has_lost_disk = False
        view.on_placement.append(self._check_seat)
        voter = engine.get(Table.META, _VOTER_KEY)
        promises = engine.get(Table.META, _PROMISES_KEY)
        self.voter = b"" if voter is None else voter
        self._drawn = rng.randbytes(VOTER_BYTES) if voter is None else voter
        self._promises = Promises() if promises is None else _decoded(promises)

    def handlers(self) -> Handlers:
        return {AskVote: self._on_ask}

    def jobs(self) -> Mapping[str, Job]:
        return {"voter": self._remember_again}

    async def remember(self) -> None:
        """Begin a memory of votes, if there is none."""
        if not self.voter:
            with contextlib.suppress(StorageError, Overloaded):  # tried again later
                await committed(self._store)

    async def _remember_again(self) -> None:
        await asyncio.sleep(REMEMBER_S)
        await self.remember()

    def _check_seat(self) -> None:
        """Notice that this node had another disk, which may have held more."""
        placement = self._view.ring.placement
        seat = None if placement is None else placement.members.get(self._view.me)
        if seat is None or seat.voter in (b"", self._drawn) or self._has_lost_disk:
            return
        self._has_lost_disk = True
        self._disk_was_lost()

    # -- votes -----------------------------------------------------------------------------------

    def _on_ask(self, request: AskVote, asked: Asked) -> None:
        """Vote, and answer when the vote is on disk.

        `Epochs.check` has seen to it that both nodes know the same current epoch.
        """
        if request.placement:
            _check_epoch(request.placement, request.epoch + 1)
        ballot = Ballot(request.number, NodeId(request.by))
        vote = self._vote(VoteRequest(request.epoch + 1, ballot, request.placement or None))

        def stored(error: StorageError | None) -> None:
            asked.respond(self._given(vote) if error is None else to_failed(error))

        self._store(stored)

    def _vote(self, request: VoteRequest) -> Vote:
        try:
            self._promises, vote = self._promises.vote(request)
        except ValueError as error:
            raise PlacementPassed(str(error)) from error
        return vote

    def _store(self, on_commit: OnCommit) -> None:
        """Store the newest promises, which include all that were made before."""

        def ended(error: StorageError | None) -> None:
            if error is None:
                self.voter = self._drawn
            on_commit(error)

        self._engine.commit(
            [
                Put(Table.META, _VOTER_KEY, self._drawn),
                Put(Table.META, _PROMISES_KEY, encode_promises(self._promises)),
            ],
            ended,
        )

    def _given(self, vote: Vote) -> VoteGiven:
        return VoteGiven(self.voter, *vote.promised, *vote.accepted, vote.value)

    # -- proposals -------------------------------------------------------------------------------

    async def decide(self, wanted: Placement) -> Placement:
        """Have the placement after the current one decided, and publish it.

        Returns:
            The placement that was decided. It is another one if somebody else was faster.

        Raises:
            OutcomeUnknown: no majority of the voters answers. One that accepted it may bring it up
                again.
            PlacementPassed: the current placement has changed.
            DynamoError: the disk failed.
        """
        outbid: Ballot | None = None
        for _ in range(TRIES):
            ring = self._view.ring
            if ring.epoch + 1 != wanted.epoch:
                raise PlacementPassed(f"epoch {wanted.epoch} is decided already")
            ballot = self._promises.next_ballot(self._view.me, outbid)
            voters = [node for node in sorted(self._voters()) if not self._view.is_removed(node)]
            value = encode_fact(wanted.to_fact())
            proposal = Proposal(wanted.epoch, ballot, value, voters)
            await self._propose(proposal, voters)
            if proposal.decided is not None:
                decided = decode_placement(decode_fact(proposal.decided))
                await self.publish(decided)
                return decided
            outbid = proposal.outbid
            if outbid is None:
                break
            await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))
        reached = len(self._view.reachable.intersection(voters))
        raise OutcomeUnknown(
            f"this needs the votes of {len(voters) // 2 + 1} of {len(voters)} members, of which"
            f" {reached} can be reached; it may still take effect"
        )

    async def publish(self, placement: Placement) -> None:
        """Publish a placement that was decided.

        Raises:
            DynamoError: it could not be stored here.
        """
        log.info("a placement was decided", extra={"epoch": placement.epoch})
        await self._publisher.publish(placement.to_fact(), peers_max=PUSHED_MAX)

    def _voters(self) -> frozenset[NodeId]:
        placement = self._view.ring.placement
        return frozenset() if placement is None else placement.voters

    async def _propose(self, proposal: Proposal, voters: list[NodeId]) -> None:
        """Ask all voters, this node first, for both phases."""
        for _ in range(2):
            request = proposal.request
            vote = self._vote(request)
            await committed(self._store)
            if self._is_voter(self._view.me, self.voter):
                proposal.take(self._view.me, request, vote)
            await self._ask(proposal, request, voters)
            if proposal.request == request or proposal.decided is not None:
                return

    async def _ask(self, proposal: Proposal, request: VoteRequest, voters: list[NodeId]) -> None:
        """Wait for the votes of others, until they decide or all have answered."""
        others = [node for node in voters if node != self._view.me]
        awaited = len(others)
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def is_over() -> bool:
            return (
                not awaited
                or proposal.request != request
                or proposal.decided is not None
                or proposal.outbid is not None
            )

        def on_reply(node: NodeId, reply: Reply | DynamoError) -> None:
            nonlocal awaited
            awaited -= 1
            if isinstance(reply, VoteGiven) and self._is_voter(node, reply.voter):
                try:
                    proposal.take(node, request, _vote_in(reply))
                except ProtocolError as error:
                    log.error("a vote makes no sense", extra={"peer": node, "reason": str(error)})
            if is_over() and not ended.done():
                ended.set_result(None)

        asks = AskVote(request.epoch - 1, *request.ballot, request.value or b"")
        for node in others:
            self._epochs.send(node, asks, VOTE_S_MAX, on_reply)
        if not is_over():
            await ended

    def _is_voter(self, node: NodeId, voter: bytes) -> bool:
        placement = self._view.ring.placement
        seat = None if placement is None else placement.members.get(node)
        return seat is not None and seat.voter in (voter, b"")


def _vote_in(reply: VoteGiven) -> Vote:
    promised = Ballot(reply.promised_number, NodeId(reply.promised_by))
    accepted = Ballot(reply.accepted_number, NodeId(reply.accepted_by))
    if not promised.is_valid or not (accepted.is_valid or accepted == NO_BALLOT):
        raise ProtocolError("a vote has an invalid ballot")
    return Vote(promised, accepted, reply.placement)


def _check_epoch(encoded: bytes, epoch: int) -> None:
    """Check a placement before it is accepted.

    Raises:
        CodecError: it does not decode, or is of another epoch.
    """
    proposed = decode_placement(decode_fact(encoded))
    if proposed.epoch != epoch:
        raise CodecError(f"epoch {proposed.epoch} was proposed for epoch {epoch}")


def _decoded(promises: bytes) -> Promises:
    """Promises from the disk. Damaged ones must not be taken for none.

    Raises:
        StorageError: they do not decode.
    """
    try:
        return decode_promises(promises)
    except CodecError as error:
        raise StorageError(f"the votes of this node cannot be read: {error}") from error
