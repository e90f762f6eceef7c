import logging

import pytest

from dynamo.rpc.connection import WARNED_PEERS_MAX, WARNING_PAUSE_S, PeerWarnings


def complain(complaints: PeerWarnings, peer: str, now_s: float) -> None:
    complaints.log("refused", peer=peer, address="10.0.0.1:5", reason="stranger", now_s=now_s)


def test_warnings_are_limited_to_one_per_minute_per_peer(caplog: pytest.LogCaptureFixture) -> None:
    complaints = PeerWarnings()
    for now_s in (0.0, 1.0, WARNING_PAUSE_S - 1, WARNING_PAUSE_S, WARNING_PAUSE_S + 1):
        complain(complaints, "n1", now_s)
    complain(complaints, "n2", WARNING_PAUSE_S + 1)
    assert [(r.levelno, r.__dict__["peer"]) for r in caplog.records] == [
        (logging.WARNING, "n1"),
        (logging.WARNING, "n1"),
        (logging.WARNING, "n2"),
    ]
    assert caplog.records[0].__dict__["reason"] == "stranger"
    assert caplog.records[0].__dict__["address"] == "10.0.0.1:5"


def test_number_of_warned_peers_is_bounded(caplog: pytest.LogCaptureFixture) -> None:
    complaints = PeerWarnings()
    for number in range(2 * WARNED_PEERS_MAX):
        complain(complaints, f"stranger{number}", 1.0)
    assert len(caplog.records) == WARNED_PEERS_MAX
    complain(complaints, "n1", 1.0 + WARNING_PAUSE_S)
    assert len(caplog.records) == WARNED_PEERS_MAX + 1
