"""When a primary that has not acknowledged a write counts towards the majority rule."""

from types import SimpleNamespace
from unittest.mock import Mock

from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.quorums.stragglers import ProbeLog
from dynamo.core.quorums.timing import serve_uncommitted_after_s
from dynamo.node.requests.primary_wait import PrimaryWait
from tests.unit.node.replicas import N1, N2, N3, IdleWatcher, Replicas, route


async def test_primary_counts_only_while_it_is_known_to_serve_the_write():
    clock, log = SimpleNamespace(now_s=0.0), ProbeLog()
    ctx = Replicas().context(N1, stopwatch_s=lambda: clock.now_s, hedge_delay_s=0.1)
    detector = SimpleNamespace(
        responsive_at_s=log.responsive_at_s,
        silent_peers=SimpleNamespace(nodes=()),
        watcher=IdleWatcher(),
        serve_uncommitted_after_s=serve_uncommitted_after_s(0.1),
    )
    wait = PrimaryWait(ctx, detector, WriteQuorum(n=3, w=2), route(()).preference, until_s=1)

    def is_waiting(now_s, pending=frozenset({N2, N3})):
        clock.now_s = now_s
        wait.track_delivery(pending)
        return bool(wait.awaited({N1}, pending))

    log.record_probe(N2, -0.1)
    log.record_reply(N2, 0.05)
    assert is_waiting(0.05)
    assert is_waiting(0.2), "the probe was sent before the write"
    log.record_probe(N2, 0.2)
    log.record_reply(N2, 0.21)
    assert is_waiting(0.21), "a replica does not serve a write that it has only just received"
    assert not is_waiting(0.26)
    ctx.slow_links.writes_in_pieces[N2] = 1
    assert is_waiting(0.26), "the probe may have overtaken a write that travels in pieces"
    ctx.slow_links.writes_in_pieces[N2] = 0
    assert is_waiting(0.27, pending={N3}), "its commit or connection has failed"


async def test_delivered_write_is_still_woken_by_probes():
    """Writes in pieces begin and end without notice, so only a probe's reply can wake the write."""
    ctx = Replicas().context(N1, stopwatch_s=lambda: 0.0, hedge_delay_s=0.1)
    detector = SimpleNamespace(
        responsive_at_s=Mock(return_value=0.0),
        silent_peers=SimpleNamespace(nodes=()),
        watcher=IdleWatcher(),
        serve_uncommitted_after_s=serve_uncommitted_after_s(0.1),
    )
    wait = PrimaryWait(ctx, detector, WriteQuorum(n=3, w=2), route(()).preference, until_s=1)
    for pieces_count in (0, 0, 1, 0):
        ctx.slow_links.writes_in_pieces[N2] = pieces_count
        detector.responsive_at_s.reset_mock()
        wait.track_delivery({N2})
        detector.responsive_at_s.assert_called_with(N2)
