"""The model of TCP's loss recovery, and the toxic that stands for packet loss."""

from itertools import chain, repeat

import pytest

from chaos.faults import links
from chaos.faults.links import AddToxic, LinkState, RemoveToxic, Stream
from chaos.faults.packet_loss import PACKET_BYTES, LossRecovery

UP = Stream.UPSTREAM


def recovery_that_loses(*fates):
    """`fates` says for each of the first packets whether it is lost. The others arrive."""
    return LossRecovery(chain(fates, repeat(False)).__next__)


def test_timeout_doubles_with_each_lost_retransmission():
    recovery = recovery_that_loses(True, True, True)
    recovery.send(0, 1)
    retries_s = []
    while recovery.retry_at_s is not None:
        retries_s.append(recovery.retry_at_s)
        recovery.retransmit_if_due(recovery.retry_at_s)
    assert retries_s == pytest.approx([0.2, 0.6, 1.4])


@pytest.mark.parametrize(("fates", "retry_at_s"), [([], None), ([True], 0.2), ([False, True], 0.2)])
def test_later_packet_ends_stall_unless_it_or_the_retransmission_is_lost(fates, retry_at_s):
    recovery = recovery_that_loses(True, *fates)
    recovery.send(0, 1)
    recovery.send(0.05, 1)
    recovery.retransmit_if_due(0.05)
    assert recovery.retry_at_s == retry_at_s


def test_later_packet_does_not_end_stall_after_a_timeout():
    recovery = recovery_that_loses(True, True)
    recovery.send(0, 1)
    recovery.retransmit_if_due(0.2)
    recovery.send(0.3, 1)
    assert recovery.retry_at_s == pytest.approx(0.6)


@pytest.mark.parametrize(("fates", "retry_at_s"), [([True], None), ([False, True], 0.2)])
def test_large_message_stalls_only_if_its_last_packet_is_lost(fates, retry_at_s):
    recovery = recovery_that_loses(*fates)
    recovery.send(0, PACKET_BYTES + 1)
    assert recovery.retry_at_s == retry_at_s


@pytest.mark.parametrize("percent", [0.1, 1, 5, 33, 49.9, 50])
def test_toxic_draws_a_positive_delay_for_the_lost_share(percent):
    toxic = links.packet_loss(UP, percent)
    jitter_ms = toxic.attributes["jitter"]
    positive_share = (toxic.attributes["latency"] + jitter_ms) / (2 * jitter_ms)
    assert [toxic.loss_share, positive_share] == pytest.approx([percent / 100] * 2, rel=0.01)
    assert not links.latency(UP, 200, 200).loss_share


def test_loss_is_moved_behind_a_new_delay():
    loss = links.packet_loss(UP, 5)
    delay = links.latency(UP, 50)
    actual = LinkState(toxics={"loss": loss})
    wanted = LinkState(toxics={"loss": loss, "delay": delay})
    steps = links.plan_proxy_changes(actual, wanted)
    assert steps == (RemoveToxic("loss"), AddToxic("delay", delay), AddToxic("loss", loss))
    assert not links.plan_proxy_changes(links.link_state_after(actual, steps), wanted)
