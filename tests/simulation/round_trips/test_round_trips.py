"""An entry that is sent back changes nothing, whatever the properties and settings of a cluster."""

from collections import Counter

import pytest

from tests.planted import round_trip_bugs
from tests.search import SEARCH, sized
from tests.simulation.round_trips.trial import run_seed

pytestmark = pytest.mark.simulation


def test_round_trips_never_change_what_a_read_returns():
    seen = Counter()
    for offset in range(sized(2, thorough=60)):
        seen += run_seed(SEARCH.seed + offset)
    assert seen.keys() == {"round trips", "in bulk", "with siblings"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug", [round_trip_bugs.applies_the_default_ttl, round_trip_bugs.applies_jitter_again]
)
def test_planted_bug_is_detected(bug):
    with bug(), pytest.raises(AssertionError, match="expiry changed"):
        list(map(run_seed, range(10)))
