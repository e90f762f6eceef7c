"""Warnings about unattainable quorums."""

import pytest

from dynamo.core.buckets.property_rules import DEFAULTS
from dynamo.core.buckets.quorum_checks import quorum_warnings


@pytest.mark.parametrize(
    ("changes", "named"), [({"w": 3}, []), ({"w": 4}, ["w"]), ({"n_val": 4, "r": "all"}, ["n_val"])]
)
def test_only_newly_unattainable_values_cause_a_warning(changes, named):
    after = {**DEFAULTS, **changes}
    assert [text.split()[0] for text in quorum_warnings(DEFAULTS, after, 3)] == named
    assert not list(quorum_warnings(after, after, 3))
