"""The failure detector: when it suspects a peer, and when it trusts it again."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.failure_detector import FailureDetector, PeerStatus
from dynamo.core.ids import NodeId

PEER = NodeId("n2")


def _detector() -> FailureDetector:
    return FailureDetector(expected_s=0.5, suspect_phi=8.0, pause_s=1.0)


def _beating(detector: FailureDetector, *, until_s: float, interval_s: float = 0.5) -> None:
    now_s = 0.0
    while now_s <= until_s:
        detector.on_heartbeat(PEER, now_s)
        now_s += interval_s


def test_unknown_node_is_suspect() -> None:
    assert _detector().peer_status(PEER, 5.0) is PeerStatus.SUSPECT


def test_responding_node_is_up() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    assert detector.peer_status(PEER, 10.4) is PeerStatus.UP


def test_silent_node_is_suspected_within_three_seconds() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    assert detector.peer_status(PEER, 11.2) is PeerStatus.UP, "a pause of a second is forgiven"
    assert detector.peer_status(PEER, 12.9) is PeerStatus.SUSPECT


def test_slow_heartbeats_delay_suspicion_only_up_to_a_limit() -> None:
    regular, slow = _detector(), _detector()
    _beating(regular, until_s=60.0)
    _beating(slow, until_s=60.0, interval_s=0.75)
    assert regular.phi(PEER, 62.0) > slow.phi(PEER, 62.0)
    very_slow = _detector()
    _beating(very_slow, until_s=60.0, interval_s=1.5)
    assert very_slow.peer_status(PEER, 63.0) is PeerStatus.SUSPECT


def test_lost_connection_causes_suspicion_until_next_sign_of_life() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    detector.on_connection_lost(PEER, 10.1)
    assert detector.peer_status(PEER, 10.1) is PeerStatus.SUSPECT
    detector.on_sign_of_life(PEER, 10.2)
    assert detector.peer_status(PEER, 10.2) is PeerStatus.UP


def test_long_suspicion_becomes_down_until_next_heartbeat() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    assert detector.peer_status(PEER, 13.0) is PeerStatus.SUSPECT
    assert detector.peer_status(PEER, 42.9) is PeerStatus.SUSPECT
    assert detector.peer_status(PEER, 43.0) is PeerStatus.DOWN
    detector.on_heartbeat(PEER, 50.0)
    assert detector.peer_status(PEER, 50.5) is PeerStatus.UP


def test_outage_is_not_recorded_as_heartbeat_interval() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    assert detector.peer_status(PEER, 70.0) is PeerStatus.SUSPECT
    detector.on_heartbeat(PEER, 70.0)
    detector.on_heartbeat(PEER, 70.5)
    assert detector.peer_status(PEER, 73.4) is PeerStatus.SUSPECT


def test_outage_ended_by_reply_is_not_recorded_as_interval() -> None:
    for lost in (True, False):
        detector = _detector()
        _beating(detector, until_s=10.0)
        if lost:
            detector.on_connection_lost(PEER, 10.1)
        assert detector.peer_status(PEER, 70.0) is not PeerStatus.UP
        detector.on_sign_of_life(PEER, 70.0)
        detector.on_heartbeat(PEER, 70.1)
        assert detector.peer_status(PEER, 73.0) is PeerStatus.SUSPECT


def test_local_pause_does_not_make_peers_suspect() -> None:
    detector = _detector()
    _beating(detector, until_s=10.0)
    detector.on_local_pause(10.0)
    assert detector.peer_status(PEER, 20.4) is PeerStatus.UP
    assert detector.peer_status(PEER, 23.0) is PeerStatus.SUSPECT, "but it goes on watching"


@given(st.lists(st.floats(0.01, 3.0), max_size=200), st.floats(0, 60), st.floats(0, 60))
def test_phi_grows_with_silence(intervals: list[float], first_s: float, more_s: float) -> None:
    detector = _detector()
    now_s = 0.0
    detector.on_heartbeat(PEER, now_s)
    for interval_s in intervals:
        now_s += interval_s
        detector.on_heartbeat(PEER, now_s)
    earlier = detector.phi(PEER, now_s + first_s)
    later = detector.phi(PEER, now_s + first_s + more_s)
    assert 0 <= earlier <= later
