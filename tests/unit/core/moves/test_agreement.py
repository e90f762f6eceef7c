"""A majority of voters decides one value for an epoch, whatever happens to messages."""

import pytest

from dynamo.core.moves.agreement import (
    Ballot,
    Promises,
    Proposal,
)


def decide(proposal, voters):
    """Ask all voters until nothing changes any more."""
    while True:
        request = proposal.request
        for name in voters:
            voters[name], vote = voters[name].vote(request)
            proposal.take(name, request, vote)
        if proposal.request == request:
            return proposal.decided


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_a_proposal_that_reaches_everybody_is_decided(size):
    voters = {f"n{i}": Promises() for i in range(size)}
    assert decide(Proposal(1, Ballot(1, "n0"), b"value", voters), voters) == b"value"
