"""A continuous stream of hints does not starve anti-entropy."""

import pytest

from dynamo.node.stores.catch_up import HINTS_S_MAX, BulkTransferTracker

pytestmark = pytest.mark.core


def test_continuous_hints_do_not_starve_anti_entropy():
    active = []
    catch_up_tracker = BulkTransferTracker(lambda: len(active))
    while len(active) < 10 * HINTS_S_MAX:
        catch_up_tracker.note_hints()
        active.append(catch_up_tracker.is_active)
    assert active[0]
    assert 0.4 < sum(active) / len(active) < 0.6
