"""When the delivery of hints counts as stalled."""

from types import SimpleNamespace

import pytest

from dynamo.core.reports.local_copies import StallCause
from dynamo.node.repair.handoff_progress import OUTAGE_S_MIN, STALLED_AFTER_S, HandoffProgress

pytestmark = pytest.mark.core


class Holder:
    """A node that began to deliver hints to n2 at time 0."""

    def __init__(self):
        self.now_s = 0.0
        self.link = None
        links = SimpleNamespace(link_to=lambda _node: self.link)
        self.progress = HandoffProgress(lambda: self.now_s, links)
        self.progress.record_attempt("n2")

    def stall_after(self, seconds):
        self.now_s += seconds
        return self.progress.stall("n2")


def test_attempts_without_a_delivery_become_a_stall_that_the_next_delivery_ends():
    holder = Holder()
    holder.progress.record_failure("n2", StallCause.NO_REPLY)
    assert holder.stall_after(STALLED_AFTER_S - 1) is None
    holder.progress.record_attempt("n2")
    assert holder.stall_after(1) == (STALLED_AFTER_S, StallCause.NO_REPLY)
    holder.progress.record_delivery("n2")
    assert holder.stall_after(STALLED_AFTER_S) is None


def test_only_a_long_outage_restarts_the_count():
    holder = Holder()
    assert holder.stall_after(STALLED_AFTER_S)
    holder.progress.forget_outdated(["n2"], lambda _node: False)
    assert holder.stall_after(OUTAGE_S_MIN)
    holder.progress.forget_outdated(["n2"], lambda _node: False)
    assert holder.stall_after(0) is None


def test_pieces_are_progress_unless_the_hint_is_rejected():
    holder = Holder()
    holder.link = SimpleNamespace(piece_arrived_s=100)
    assert holder.stall_after(101) is None
    holder.progress.record_failure("n2", StallCause.REJECTED)
    assert holder.stall_after(0) == (101, StallCause.REJECTED)


def test_rejected_hint_stays_stalled_when_it_has_to_wait_for_another_sender():
    holder = Holder()
    holder.link = SimpleNamespace(piece_arrived_s=100)
    holder.progress.record_failure("n2", StallCause.REJECTED)
    holder.progress.record_failure("n2", StallCause.NO_REPLY)
    assert holder.stall_after(101) == (101, StallCause.REJECTED)


def test_long_copy_of_a_collection_is_progress_but_a_new_attempt_is_not():
    holder = Holder()
    with holder.progress.copying_collection("n2"):
        assert holder.stall_after(100) is None
    with holder.progress.copying_collection("n2"):
        assert holder.stall_after(1)
