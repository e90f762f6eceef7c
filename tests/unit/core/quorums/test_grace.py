"""Which primaries a request that could lose data must wait for."""

import pytest

from dynamo.core.quorums.grace import primaries_to_await
from dynamo.core.quorums.quorum import WriteQuorum


@pytest.mark.parametrize(
    ("w", "sets", "included", "pending", "awaited"),
    [
        pytest.param(2, ["ABC"], "AB", "C", "", id="majority"),
        pytest.param(2, ["ABC"], "AX", "BCY", "BC", id="stand-ins do not count"),
        pytest.param(2, ["ABC"], "AX", "B", "B", id="one primary is down"),
        pytest.param(2, ["ABC"], "AX", "", "", id="no primary can reply"),
        pytest.param(1, ["ABC"], "A", "BC", "", id="no more than W"),
        pytest.param(3, ["ABC"], "ABX", "C", "", id="no more than a majority"),
        pytest.param(2, ["ABC", "ABD"], "ACX", "BD", "BD", id="both sets of a move"),
    ],
)
def test_request_awaits_pending_primaries_until_it_has_a_majority(
    w, sets, included, pending, awaited
):
    quorum = WriteQuorum(n=3, w=w)
    assert primaries_to_await(quorum, [*map(set, sets)], {*included}, {*pending}) == {*awaited}
