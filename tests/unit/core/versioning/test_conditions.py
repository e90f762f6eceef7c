"""Which precondition of a conditional write fails for a given object."""

import pytest

from dynamo.core.versioning.conditions import Condition, Mismatch, ResourceState, find_mismatch

ACTOR = b"actor--a"
CURRENT = ResourceState(exists=True, tag="tag", modified_at_ms=5_999, contexts=[{ACTOR: 2}])


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (Condition(if_not_modified={ACTOR: 2}), None),
        (Condition(if_not_modified={ACTOR: 1}), Mismatch.IF_NOT_MODIFIED),
        (Condition(if_unmodified_since_s=5), None),
        (Condition(if_unmodified_since_s=4), Mismatch.IF_UNMODIFIED_SINCE),
    ],
)
def test_condition_fails_only_if_object_has_changed(condition, expected):
    assert find_mismatch(condition, CURRENT) is expected
