"""Consensus: a majority of voters decides one value per epoch (Lamport, Paxos Made Simple).

A proposer asks all voters twice, under one ballot: to promise that ballot, then to accept a value.
A voter that has promised a ballot rejects all lower ones. If a promise comes with a value that was
accepted before, the proposer must propose that value instead of its own. Any node may propose, and
concurrent proposers are safe: at worst they outbid each other and have to retry.

Why two different values are never decided:

1. Let v be decided: a majority has accepted it under ballot b. Suppose that other values were
   proposed under ballots above b, and let c be the lowest of these ballots.
2. A majority promised c before its value was proposed. The two majorities share a voter. It
   accepted v before it promised c, because afterwards it would have rejected b.
3. So the proposer of c heard of a value accepted under b or above. Only v was proposed from b up to
   c, so the value with the highest ballot was v, and c proposed v. This contradicts 1.

The proof relies on three guarantees from the caller:

* A voter's `AcceptorState` is on disk before its vote is sent.
* A ballot is used for only one proposal. A node takes its ballots from `AcceptorState.next_ballot`.
  Before asking other nodes, it votes on its own request and stores that vote on disk, even if it is
  not one of the voters.
* All proposers of an epoch know the same voters: those in the placement of the previous epoch.
  That placement also determines how much each vote counts towards a majority (`votes.py`).

A voter that has lost its disk does not count towards a majority. To let a cluster survive the loss
of half its machines, the set of all voters that have not been removed also forms a quorum. This set
intersects every majority, unless all voters in that majority were removed or have lost their disks.
"""

from collections.abc import Collection, Mapping, Set
from fractions import Fraction
from types import MappingProxyType
from typing import Final, NamedTuple

import msgpack

from dynamo.core.ids import NodeId, is_node_id
from dynamo.core.rebalancing.votes import is_majority
from dynamo.errors import CodecError

NUMBER_MAX: Final = 2**48
"""The maximum epoch and ballot number."""


class Ballot(NamedTuple):
    """The rank of a proposal: the higher one wins. No two proposals for an epoch share a ballot."""

    number: int
    by: NodeId

    @property
    def is_valid(self) -> bool:
        """Whether a proposal may have this ballot."""
        return 0 < self.number <= NUMBER_MAX and is_node_id(self.by)


NO_BALLOT: Final = Ballot(0, NodeId(""))
"""A sentinel that sorts below all valid ballots."""


class VoteRequest(NamedTuple):
    """The request that a proposer sends to every voter.

    Attributes:
        epoch: the epoch to decide.
        ballot: the proposal's ballot.
        value: None to request a promise (phase 1), or the value to accept (phase 2).
    """

    epoch: int
    ballot: Ballot
    value: bytes | None


class Vote(NamedTuple):
    """A voter's reply.

    Attributes:
        promised: the highest ballot that the voter has promised. The vote is in favour if this is
            the request's ballot, and against if it is higher.
        accepted: the ballot of the value that it accepted last; `NO_BALLOT` if none.
        value: that value; b"" if none.
    """

    promised: Ballot
    accepted: Ballot
    value: bytes


class AcceptorState(NamedTuple):
    """A Paxos acceptor's durable state. It covers one epoch, as all earlier ones are decided.

    Attributes:
        epoch: the last epoch that it was asked about; 0 if never asked.
        promised: see `Vote`.
        accepted: see `Vote`.
        value: see `Vote`.
    """

    epoch: int = 0
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    value: bytes = b""

    def vote(self, request: VoteRequest) -> tuple["AcceptorState", Vote]:
        """Returns the new state to store, and the vote to send once that state is on disk.

        A repeated request gets the same vote, unless a higher ballot was promised in between.

        Raises:
            ValueError: the ballot is invalid, or the request is for an earlier epoch. Such a
                proposer needs the decided value instead of a vote.
        """
        epoch, ballot, value = request
        if not self.epoch <= epoch <= NUMBER_MAX or not ballot.is_valid:
            raise ValueError(
                f"cannot vote on ballot {ballot} for epoch {epoch} (the current epoch is"
                f" {self.epoch})"
            )
        after = self if epoch == self.epoch else AcceptorState(epoch)
        if ballot >= after.promised:
            after = after._replace(promised=ballot)
            if value is not None:
                after = after._replace(accepted=ballot, value=value)
        return after, Vote(after.promised, after.accepted, after.value)

    def next_ballot(self, by: NodeId, outbid: Ballot | None = None) -> Ballot:
        """A ballot above all that this acceptor has promised, for its own node to propose with.

        Args:
            by: the proposer.
            outbid: the ballot that ended its last proposal, if any.
        """
        return Ballot(max(self.promised, outbid or NO_BALLOT).number + 1, by)


def encode_acceptor_state(promises: AcceptorState) -> bytes:
    """An acceptor's state as bytes: [epoch, [number, by], [number, by], value] in msgpack."""
    encoded: bytes = msgpack.packb(promises)
    return encoded


def decode_acceptor_state(data: bytes) -> AcceptorState:
    """The inverse of `encode_acceptor_state`.

    Raises:
        CodecError: the data is not a valid acceptor state.
    """
    try:
        epoch, promised, accepted, value = msgpack.unpackb(data)
        promises = AcceptorState(epoch, Ballot(*promised), Ballot(*accepted), value)
    except Exception as error:  # msgpack raises many exception types
        raise CodecError(f"invalid Paxos voter state: {error}") from error
    if (
        type(epoch) is not int
        or not 0 <= epoch <= NUMBER_MAX
        or type(value) is not bytes
        or not _is_ballot_or_none(promises.promised)
        or not _is_ballot_or_none(promises.accepted)
        or promises.accepted > promises.promised
        or (value and promises.accepted == NO_BALLOT)
    ):
        raise CodecError("Paxos voter state is out of range")
    return promises


def _is_ballot_or_none(ballot: Ballot) -> bool:
    if type(ballot.number) is not int or type(ballot.by) is not str:
        return False
    return ballot.is_valid or ballot == NO_BALLOT


def is_quorum(
    answered: Mapping[NodeId, bool],
    voters: Set[NodeId],
    removed: Set[NodeId],
    shares: Mapping[NodeId, Fraction] = MappingProxyType({}),
) -> bool:
    """Whether the voters that replied form a quorum.

    `answered` maps a voter to False if it has lost its disk, and with it its earlier votes.
    """
    remembering = {node for node, remembers in answered.items() if remembers}
    if is_majority(remembering, voters, shares):
        return True
    return bool(answered) and answered.keys() >= voters - removed


class Proposal:
    """One Paxos round, which tries to decide the placement of an epoch.

    The caller sends `request` to all voters, and resends it to those that do not reply. It passes
    each reply, including its own vote, to `count_vote` until `decided` is set or it gives up.

    Attributes:
        request: the request to send. It changes once, when a majority has promised.
        decided: the value that a majority has accepted, which may differ from the proposed value;
            None until then.
        outbid: the highest competing ballot that caused a rejection, or None. This proposal may
            still succeed, but a retry needs a higher ballot.
    """

    def __init__(
        self,
        epoch: int,
        ballot: Ballot,
        value: bytes,
        voters: Collection[NodeId],
        removed: Set[NodeId] = frozenset(),
        shares: Mapping[NodeId, Fraction] = MappingProxyType({}),
    ) -> None:
        self.request = VoteRequest(epoch, ballot, None)
        self.decided: bytes | None = None
        self.outbid: Ballot | None = None
        self._value = value
        self._voters = frozenset(voters)
        self._removed = removed
        self._shares = shares
        self._remembers_votes: dict[NodeId, bool] = {}
        self._votes: dict[NodeId, Vote] = {}  # the votes in favour of `request`

    @property
    def yes_voters(self) -> Set[NodeId]:
        """The voters that have voted in favour of `request`."""
        return self._votes.keys()

    def count_vote(
        self, voter: NodeId, request: VoteRequest, vote: Vote, *, remembers: bool = True
    ) -> None:
        """Count a voter's reply to `request`. `remembers` is False if it has lost its disk.

        Replies to an earlier request, duplicate replies and replies from non-voters are ignored.
        """
        if request != self.request or voter not in self._voters:
            return
        if vote.promised != request.ballot:
            self.outbid = max(vote.promised, self.outbid or request.ballot)
            return
        self._votes[voter] = vote
        self._remembers_votes[voter] = remembers
        if not is_quorum(self._remembers_votes, self._voters, self._removed, self._shares):
            return
        if request.value is None:
            latest = max(self._votes.values(), key=lambda vote: vote.accepted)
            value = self._value if latest.accepted == NO_BALLOT else latest.value
            self.request = request._replace(value=value)
            self._votes = {}
            self._remembers_votes = {}
        else:
            self.decided = request.value
