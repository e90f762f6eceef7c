"""Deciding and spreading placements."""

from dynamo.rpc.messages.base import Done, EpochCheck, Precondition, Reply, Request, reply, request


@request(22, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class LearnPlacement(Request[Done]):
    """Sends the peer a placement. Answered once the peer uses that placement or a newer one.

    Attributes:
        gossip_record: the placement, encoded as for gossip.
    """

    gossip_record: bytes


@reply(84)
class PlacementReply(Reply):
    """The placement that a node uses.

    Attributes:
        gossip_record: the placement, encoded as for gossip; b"" if it has none.
    """

    gossip_record: bytes


@request(
    23, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, has_large_reply=True
)
class ReadPlacement(Request[PlacementReply]):
    """Asks for the placement that the peer uses."""


@reply(85)
class VoteReply(Reply):
    """A node's Paxos vote on the next placement, which it has stored durably.

    Attributes:
        voter: identifies the disk that holds the node's votes.
        promised_number: with `promised_by` the highest ballot that it has promised.
        promised_by: the proposer of the promised ballot.
        accepted_number: with `accepted_by` the ballot of the placement that it has accepted; 0 if
            it has accepted none.
        accepted_by: the proposer of the accepted ballot.
        placement: the encoded placement that it has accepted.
    """

    voter: bytes
    promised_number: int
    promised_by: str
    accepted_number: int
    accepted_by: str
    placement: bytes


@request(24, fence=EpochCheck.ALL, is_write=True, awaits=Precondition.NOTHING)
class AskVote(Request[VoteReply]):
    """Asks the peer to vote on the next placement.

    Attributes:
        epoch: the epoch of the current placement.
        number: with `by` the ballot (`core/rebalancing/paxos.py`).
        by: the node that proposes.
        placement: the encoded placement to accept; b"" in the first phase.
    """

    epoch: int
    number: int
    by: str
    placement: bytes


@reply(97)
class PlanReply(Reply):
    """The `MembershipChanges` of a plan, in JSON; b"" if another node made the plan."""

    changes: bytes


@request(33, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class ReadPlan(Request[PlanReply]):
    """Asks for the membership changes of the plan with this id, if the peer made that plan."""

    plan: str


@reply(86)
class ProgressReply(Reply):
    """A node's progress in the current rebalance of partitions: an encoded `RebalanceProgress`."""

    progress: bytes


@request(25, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class ReadProgress(Request[ProgressReply]):
    """Asks for the peer's progress in the current rebalance of partitions."""
