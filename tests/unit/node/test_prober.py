"""Callers share one probe per node, but each gets evidence that is as recent as it requires."""

from types import SimpleNamespace

import pytest

from dynamo.errors import PeerLost
from dynamo.node.calls import DONE
from dynamo.node.peers.prober import Prober
from dynamo.rpc.caller import LinkActivity
from dynamo.rpc.messages.membership import Heartbeat
from tests.unit.node.replicas import N1, N2, Replicas

pytestmark = pytest.mark.core


@pytest.mark.parametrize("old_reply", [DONE, PeerLost("timed out")], ids=["answered", "failed"])
async def test_end_of_an_old_probe_is_not_reported_to_a_later_caller(old_reply):
    replicas, now_s, early, late = Replicas(), 0.0, [], []
    ctx = replicas.context(N1, stopwatch_s=lambda: now_s, hedge_delay_s=0.1)
    peers = SimpleNamespace(activity_of=lambda _: LinkActivity())
    prober = Prober(ctx, replicas.send, peers, Heartbeat, timeout_s=2)

    prober.subscribe(N2, now_s, lambda _, is_answered: early.append(is_answered))
    now_s = 1.0
    prober.subscribe(N2, now_s, lambda _, is_answered: late.append(is_answered))
    assert replicas.names() == [N2]
    replicas.answer(N2, old_reply)
    assert (early, late) == ([old_reply is DONE], [])
    replicas.answer(N2, DONE)
    assert (late, replicas.names(), ctx.counters.straggler_probes) == ([True], [], 2)
