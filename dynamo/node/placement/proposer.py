"""Runs the vote on the next placement (`core/rebalancing/paxos.py`), and publishes the result."""

import asyncio
import logging
from typing import Final

from dynamo.core.cluster.gossip_records import decode_gossip_record, encode_gossip_record
from dynamo.core.cluster.placement import Placement, decode_placement
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.paxos import Ballot, Proposal, Vote
from dynamo.core.rebalancing.quorum_unit import with_justified_unit
from dynamo.core.rebalancing.votes import vote_shares, voters_needed
from dynamo.errors import DynamoError, OutcomeUnknown, StaleEpoch
from dynamo.node.calls import Send, await_commit, fan_out
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.placement.voter import Voter
from dynamo.rpc.messages.placement import AskVote, VoteReply

log = logging.getLogger(__name__)

VOTE_S_MAX: Final = 2.0

TRIES: Final = 5
"""How many times a placement is proposed while other proposers have higher ballots."""

PAUSE_S_MAX: Final = 0.2
"""The longest pause between two proposals. It is random, so that competing proposers take turns."""

_STEP_MAX: Final = 2**20
"""Ballot numbers rise by a random step up to this, to avoid reuse after a node loses its disk."""


class Proposer:
    """Proposes placements."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        send: Send,
        publisher: GossipRecordPublisher,
        voter: Voter,
    ) -> None:
        self._view = view
        self._voter = voter
        self._send = send
        self._publisher = publisher
        self._rng = ctx.rng

    async def run_placement_vote(self, now: Placement, proposed: Placement) -> None:
        """Run the vote on `proposed` as the placement after `now`, and tell all nodes.

        Raises:
            StaleEpoch: a different placement was decided.
            OutcomeUnknown: too few voters replied. If one of them has accepted `proposed`, it may
                still be decided once the others return.
        """
        if self._view.placement is not now:
            raise StaleEpoch(f"epoch {proposed.epoch} has already been decided")
        proposed = with_justified_unit(now, proposed)
        try:
            decided = await self._run_ballots(now, proposed)
        except DynamoError as error:
            raise OutcomeUnknown(f"{error}; the change may still take effect") from error
        log.info("placement decided", extra={"epoch": decided.epoch})
        await self._publisher.publish(decided.to_gossip_record(), peers_max=GOSSIP_RECORDS_MAX)
        if decided.to_gossip_record() != proposed.to_gossip_record():
            raise StaleEpoch("a different change was committed concurrently")

    async def _run_ballots(self, now: Placement, proposed: Placement) -> Placement:
        view = self._view
        value = encode_gossip_record(proposed.to_gossip_record())
        outbid: Ballot | None = None
        for _ in range(TRIES):
            number, me = self._voter.record.promises.next_ballot(view.me, outbid)
            ballot = Ballot(number + self._rng.randrange(_STEP_MAX), me)
            # The vote does not wait for nodes that the proposed placement itself declares dead.
            dead = view.removed_members() | proposed.departed_members
            proposal = Proposal(proposed.epoch, ballot, value, now.voters, dead, vote_shares(now))
            await self._ask_all(now, proposal)
            if proposal.request.value is not None:
                await self._ask_all(now, proposal)
            if proposal.decided is not None:
                return decode_placement(decode_gossip_record(proposal.decided))
            outbid = proposal.outbid
            await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))
            if view.placement.epoch == proposed.epoch:
                return view.placement
            if outbid is None:
                break
        needed = voters_needed(now, proposal.yes_voters)
        received = len(proposal.yes_voters)
        message = f"the change requires votes from {needed} of {len(now.voters)} members"
        if received < needed:
            raise OutcomeUnknown(f"{message}, got {received}")
        raise OutcomeUnknown(
            f"{message}, and some of the {received} votes received do not count yet"
            " because the voter restarted; start the members that are down, or declare them dead"
        )

    async def _ask_all(self, now: Placement, proposal: Proposal) -> None:
        """Run one Paxos phase: vote locally, then ask the others until the outcome is known."""
        request = proposal.request
        me = self._view.me
        own = self._voter.vote(request)
        await await_commit(self._voter.store_promises)

        def take(node: NodeId, reply: VoteReply | DynamoError) -> bool:
            if isinstance(reply, VoteReply) and node in now.voters:
                remembers = now.remembers_votes(node, reply.voter)
                proposal.count_vote(node, request, _vote_in(reply), remembers=remembers)
            return bool(proposal.request != request or proposal.decided or proposal.outbid)

        vote = VoteReply(self._voter.disk_id_for_vote, *own.promised, *own.accepted, own.value)
        has_ended = take(me, vote)
        message = AskVote(now.epoch, *request.ballot, request.value or b"")
        others = [(node, message) for node in sorted(now.voters - {me})]
        votes = fan_out(self._send, others, VOTE_S_MAX, take)
        if not has_ended:
            await votes


def _vote_in(reply: VoteReply) -> Vote:
    return Vote(
        Ballot(reply.promised_number, NodeId(reply.promised_by)),
        Ballot(reply.accepted_number, NodeId(reply.accepted_by)),
        reply.placement,
    )
