"""Results that fault probes accept, and when probes are retried."""

import asyncio
import socket
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.recordings.recording import SelfTestResult
from chaos.clusters.proxies import probes
from chaos.clusters.proxies.probes import (
    ANSWER_S_MAX,
    ECHO_FRAME,
    PRIMITIVES,
    RETRY_TIMEOUTS_S,
    EchoServer,
    LinkFaultProbe,
    ProbeAnswer,
    ProbeConnection,
    ProbeResult,
)
from dynamo.core.ids import Address

PRIMITIVE = {primitive.name: primitive for primitive in PRIMITIVES}
CLOSES_LATE = PRIMITIVE["close after a while"]

COME_S_MAX = 5.0


@pytest.mark.parametrize("primitive", PRIMITIVES, ids=lambda primitive: primitive.name)
def test_probe_matches_only_its_expected_result(primitive: LinkFaultProbe) -> None:
    assert primitive.matches(primitive.expected)
    assert not primitive.matches(replace(primitive.expected, done=9))


def test_delayed_close_may_reset_active_connection() -> None:
    seen = CLOSES_LATE.expected
    assert CLOSES_LATE.matches(replace(seen, busy=ProbeAnswer.RESET))
    assert CLOSES_LATE.matches(replace(seen, fresh=ProbeAnswer.RESET))


def test_delayed_close_must_not_reset_idle_connection() -> None:
    assert not CLOSES_LATE.matches(replace(CLOSES_LATE.expected, idle=ProbeAnswer.RESET))


@pytest.mark.parametrize("answer", [ProbeAnswer.SILENCE, ProbeAnswer.OK, ProbeAnswer.TORN])
def test_delayed_close_must_end_connection(answer: ProbeAnswer) -> None:
    assert not CLOSES_LATE.matches(replace(CLOSES_LATE.expected, busy=answer))


def test_other_probes_distinguish_close_from_reset() -> None:
    for name in ("refuse", "torn requests"):
        primitive = PRIMITIVE[name]
        assert not primitive.matches(replace(primitive.expected, busy=ProbeAnswer.RESET))
    resetting = PRIMITIVE["reset at requests"]
    assert not resetting.matches(replace(resetting.expected, fresh=ProbeAnswer.CLOSED))


@pytest.mark.parametrize(("read", "ends"), [(True, ProbeAnswer.CLOSED), (False, ProbeAnswer.RESET)])
async def test_closing_with_unread_bytes_resets_connection(read: bool, ends: ProbeAnswer) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(COME_S_MAX)
        connection = await ProbeConnection.open(Address(*server.getsockname()))
        try:
            accepted, _ = server.accept()
            accepted.settimeout(COME_S_MAX)
            with accepted:
                asking = asyncio.create_task(connection.request_echo(COME_S_MAX))
                await asyncio.to_thread(
                    accepted.recv, len(ECHO_FRAME), 0 if read else socket.MSG_PEEK
                )
            assert await asking is ends
        finally:
            connection.close()


# Tries


async def tried(
    monkeypatch: pytest.MonkeyPatch, primitive: LinkFaultProbe, *found: ProbeResult
) -> tuple[SelfTestResult, list[float]]:
    """Run a probe whose successive attempts observe the results in `found`.

    Returns the self-test result and the timeout of each attempt.
    """
    left, waited_s = list(found), []

    async def observe(echo, effect, timeout_s):
        waited_s.append(timeout_s)
        return left.pop(0)

    monkeypatch.setattr(probes, "observe_fault", observe)
    return await primitive.probe(EchoServer()), waited_s


async def test_passing_probe_is_not_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    primitive = PRIMITIVE["drop both"]
    probe, waited_s = await tried(monkeypatch, primitive, primitive.expected)
    assert probe.passed
    assert waited_s == [ANSWER_S_MAX]


@pytest.mark.parametrize(
    ("name", "late"),
    [
        ("reset at requests", {"busy": ProbeAnswer.SILENCE}),
        ("torn replies", {"busy": ProbeAnswer.SILENCE, "healed": ProbeAnswer.TORN}),
        ("drop replies", {"done": 1, "done_later": 1}),
        ("stall both", {"done_later": 1}),
        ("refuse", {"busy": ProbeAnswer.RESET}),
    ],
)
async def test_slow_probe_is_retried_twice_with_longer_timeouts(
    monkeypatch: pytest.MonkeyPatch, name: str, late: dict[str, Any]
) -> None:
    primitive = PRIMITIVE[name]
    seen = replace(primitive.expected, **late)
    probe, waited_s = await tried(monkeypatch, primitive, seen, primitive.expected)
    assert probe.passed
    assert waited_s == [ANSWER_S_MAX, RETRY_TIMEOUTS_S[0]]
    probe, waited_s = await tried(monkeypatch, primitive, seen, seen, primitive.expected)
    assert probe.passed
    assert waited_s == [ANSWER_S_MAX, *RETRY_TIMEOUTS_S]


async def test_probe_fails_after_three_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    primitive = PRIMITIVE["reset at requests"]
    seen = replace(primitive.expected, busy=ProbeAnswer.SILENCE)
    probe, waited_s = await tried(monkeypatch, primitive, *[seen] * 3)
    assert not probe.passed
    assert len(waited_s) == 3
    assert probe.description == f"expected {primitive.expected}; observed {seen}"


@pytest.mark.parametrize(
    ("name", "through"),
    [
        ("drop both", {"fresh": ProbeAnswer.OK}),
        ("drop requests", {"done": 1}),
        ("drop requests", {"done_later": 1}),
        ("stall requests", {"done": 1, "done_later": 1}),
        ("stall both", {"busy": ProbeAnswer.TORN}),
        ("refuse", {"connecting": ProbeAnswer.OK, "fresh": ProbeAnswer.SILENCE}),
    ],
)
async def test_leaked_traffic_fails_probe_without_retry(
    monkeypatch: pytest.MonkeyPatch, name: str, through: dict[str, Any]
) -> None:
    primitive = PRIMITIVE[name]
    leaked = replace(primitive.expected, **through)
    probe, waited_s = await tried(monkeypatch, primitive, leaked, primitive.expected)
    assert not probe.passed
    assert waited_s == [ANSWER_S_MAX]
