"""Paxos decides at most one value per epoch, despite lost, duplicated and reordered messages."""

import random

import pytest

from dynamo.core.rebalancing.paxos import (
    NO_BALLOT,
    NUMBER_MAX,
    AcceptorState,
    Ballot,
    Proposal,
    VoteRequest,
    decode_acceptor_state,
    encode_acceptor_state,
    is_quorum,
)
from tests.unit.core.rebalancing.sizes import seeds


def decide(proposal, voters):
    """Ask all voters until the request stops changing."""
    while True:
        request = proposal.request
        for name in voters:
            voters[name], vote = voters[name].vote(request)
            proposal.count_vote(name, request, vote)
        if proposal.request == request:
            return proposal.decided


@pytest.mark.parametrize(("size", "majority"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_majority_decides_and_non_voters_do_not_count(size, majority):
    voters = "abcde"[:size]
    for reached, decided in (majority, b"value"), (majority - 1, None):
        asked = dict.fromkeys("xyz" + voters[:reached], AcceptorState())
        assert decide(Proposal(1, Ballot(1, "a"), b"value", voters), asked) == decided


def test_outbid_proposer_retries_and_adopts_accepted_value():
    voters = dict.fromkeys("abc", AcceptorState(1, Ballot(7, "b"), Ballot(7, "b"), b"theirs"))
    first = Proposal(1, Ballot(1, "x"), b"mine", voters)
    assert decide(first, voters) is None
    second = Proposal(1, AcceptorState().next_ballot("x", first.outbid), b"mine", voters)
    assert decide(second, voters) == b"theirs"
    assert decide(Proposal(2, Ballot(1, "x"), b"mine", voters), voters) == b"mine"


@pytest.mark.parametrize(
    ("epoch", "number", "by"),
    [(4, 1, "a"), (NUMBER_MAX + 1, 1, "a"), (5, 0, "a"), (5, NUMBER_MAX + 1, "a"), (5, 1, "")],
)
def test_vote_rejects_earlier_epoch_or_invalid_ballot(epoch, number, by):
    with pytest.raises(ValueError, match="cannot vote"):
        AcceptorState(5).vote(VoteRequest(epoch, Ballot(number, by), None))


@pytest.mark.parametrize(
    ("remembering", "wiped", "removed", "decides"),
    [
        ("abc", "", "", True),
        ("ab", "c", "", False),
        ("ab", "cd", "", True),
        ("ab", "", "d", False),
        ("ab", "", "cd", True),
        ("", "a", "bcd", True),
        ("", "", "abcd", False),
    ],
)
def test_quorum_is_majority_with_intact_disks_or_all_remaining_voters(
    remembering, wiped, removed, decides
):
    answered = dict.fromkeys(remembering, True) | dict.fromkeys(wiped, False)
    assert is_quorum(answered, {*"abcd"}, {*removed}) == decides


class Election:
    """Proposers compete for one epoch. Messages are lost, repeated, and arrive in any order.

    Up to half of the voters lose their disks or are removed, so one of each majority is left. A
    removed voter keeps voting, and not every proposer knows of its removal.
    """

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.voters = "abcde"[: self.rng.randint(2, 5)]
        self.unlucky = self.voters[: len(self.voters) // 2]
        self.disks = dict.fromkeys(self.voters, encode_acceptor_state(AcceptorState()))
        self.wiped = set()
        self.proposals = []
        self.messages = []

    def decided(self):
        """Run the election, and return every value that some proposer considers decided."""
        events = self.propose, self.wipe, self.deliver
        for event in self.rng.choices(events, (10, 3, 87), k=120):
            event()
        return {proposal.decided for proposal in self.proposals} - {None}

    def propose(self):
        count = len(self.proposals)
        ballot = Ballot(count + self.rng.randint(1, 3), f"p{count}")
        proposal = Proposal(1, ballot, ballot.by.encode(), self.voters, self.removed())
        self.proposals.append(proposal)
        self.ask_all(proposal)

    def removed(self):
        return {voter for voter in self.unlucky if self.rng.random() < 0.3}

    def wipe(self):
        voter = self.rng.choice(self.unlucky)
        self.disks[voter] = encode_acceptor_state(AcceptorState())
        self.wiped.add(voter)

    def ask_all(self, proposal):
        self.messages += [(self.vote, proposal, voter, proposal.request) for voter in self.voters]

    def deliver(self):
        if self.messages:
            message = self.messages.pop(self.rng.randrange(len(self.messages)))
            fate = self.rng.random()
            if fate > 0.9:
                self.messages.append(message)
            if fate > 0.1:
                message[0](*message[1:])

    def vote(self, proposal, voter, request):
        promises, vote = decode_acceptor_state(self.disks[voter]).vote(request)
        self.disks[voter] = encode_acceptor_state(self.stored(promises))
        self.messages.append((self.count, proposal, voter, request, vote, voter not in self.wiped))

    def stored(self, promises):
        return promises

    def count(self, proposal, voter, request, vote, remembers):
        before = proposal.request
        proposal.count_vote(voter, request, vote, remembers=remembers)
        if proposal.request != before:
            self.ask_all(proposal)


class ForgetsPromises(Election):
    def stored(self, promises):
        return promises._replace(promised=promises.accepted)


class ForgetsValues(Election):
    def stored(self, promises):
        return promises._replace(accepted=NO_BALLOT, value=b"")


class HidesLostDisks(Election):
    def wipe(self):
        super().wipe()
        self.wiped.clear()


class RemovesEachOther(Election):
    """The limit of the proof: an operator removes live nodes on both sides of a partition."""

    def removed(self):
        return {voter for voter in self.voters if self.rng.random() < 0.5}


SEEDS = seeds(1000)


def test_at_most_one_value_is_decided():
    values = {seed: len(Election(seed).decided()) for seed in SEEDS}
    assert [seed for seed in SEEDS if values[seed] > 1] == []
    assert sum(values.values()) > len(SEEDS) / 2


@pytest.mark.parametrize(
    "flawed", [ForgetsPromises, ForgetsValues, HidesLostDisks, RemovesEachOther]
)
def test_model_detects_planted_paxos_bugs(flawed):
    assert any(len(flawed(seed).decided()) > 1 for seed in SEEDS)
