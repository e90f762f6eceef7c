"""Tests that each network fault has the effect that the experiments rely on.

Before a trial, every fault is applied to an echo server behind the run's own Toxiproxy. A probe
observes a busy, an idle and a new connection, counts the requests that the server got, and tries
the old connection again after the fault.
"""

import asyncio
import enum
import secrets
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from types import TracebackType
from typing import Final, Self

from chaos.checkers.recordings.recording import Probe
from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient, task_group
from chaos.clusters.proxies.toxiproxy.messages import ProxySpec
from chaos.errors import MeshError
from chaos.faults.links import (
    CutKind,
    Direction,
    Link,
    LinkState,
    Step,
    Stream,
    Toxic,
    TrafficKind,
    after,
    bandwidth,
    cut,
    disturb,
    latency,
    limit_data,
    reset_peer,
    slicer,
    state,
    steps,
    timeout,
)
from dynamo.core.ids import Address

ECHO_FRAME: Final = b"8 bytes."

ANSWER_S_MAX: Final = 0.3
"""A request without an answer after this long has none; without a fault it takes 1 ms."""

RETRY_TIMEOUTS_S: Final = (3.0, 6.0)
"""Timeouts of two retries. A busy machine can delay an expected event, but cannot cause a leak."""

PROBES_S_MAX: Final = 45.0

_OPEN_S_MAX: Final = 5.0
"""The timeout for an answer that must come, even on a busy machine."""

_PORT_TRIES: Final = 3
_FLUSH_S: Final = 0.1
_LISTEN_S: Final = 0.05
_LINK: Final = Link("probe", "scratch")
_TORN_BYTES: Final = 6

_LATENCY_MS: Final = 60
_BIG_BYTES: Final = 20_000
_KB_PER_S: Final = 100
_SLICE_BYTES: Final = 64
_SLICE_US: Final = 10_000


class ProbeAnswer(enum.StrEnum):
    """The result of a request, or of an attempt to connect."""

    OK = "ok"
    SILENCE = "silence"
    """Nothing within the time."""

    CLOSED = "closed"
    """The connection ended before the answer."""

    RESET = "reset"
    """It was reset."""

    TORN = "torn"
    """A part of the answer came, then the end."""

    REFUSED = "refused"
    """No connection was made."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeResult:
    """What one fault looked like.

    Attributes:
        busy: of a request on a connection that was there before.
        idle: what somebody who only listened heard.
        connecting: of a new connection.
        fresh: of a request on that.
        done: requests carried out by the server while the fault lasted.
        done_later: requests of that time that it carried out once the fault was over.
        healed: of a request on the old connection, once the fault was over.
    """

    busy: ProbeAnswer
    idle: ProbeAnswer
    connecting: ProbeAnswer
    fresh: ProbeAnswer
    done: int
    done_later: int
    healed: ProbeAnswer

    def __str__(self) -> str:
        return (
            f"busy connection: {self.busy}, idle: {self.idle}, new: {self.connecting},"
            f" request on it: {self.fresh}, done meanwhile: {self.done}, later: {self.done_later},"
            f" afterwards: {self.healed}"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkPrimitive:
    """One way to break a link, and what must be seen then.

    Attributes:
        name: e.g. `drop requests`.
        broken: what the link is like.
        expected: what must be seen.
        may_reset: a request may see a reset where an end is expected.
    """

    name: str
    broken: LinkState
    expected: ProbeResult
    may_reset: bool = False

    def matches(self, seen: ProbeResult) -> bool:
        """Whether the observation is the expected one.

        Linux ends a connection by a reset if bytes came that were not read when it was closed. A
        server that closes by its clock does so to a request that comes in that very moment: seldom,
        but in one of three tries if it was held up in between.
        """
        if self.may_reset:
            seen = replace(
                seen, busy=_reset_as_closed(seen.busy), fresh=_reset_as_closed(seen.fresh)
            )
        return seen == self.expected

    def shows_leak(self, seen: ProbeResult) -> bool:
        """Whether bytes passed that must not. Such a result is not retried."""
        expected = self.expected
        answers = (
            (seen.busy, expected.busy),
            (seen.idle, expected.idle),
            (seen.connecting, expected.connecting),
            (seen.fresh, expected.fresh),
        )
        return (
            any(got in _THROUGH and got is not due for got, due in answers)
            or seen.done > expected.done
            or seen.done + seen.done_later > expected.done + expected.done_later
        )


_THROUGH: Final = frozenset({ProbeAnswer.OK, ProbeAnswer.TORN})
"""Answers in which at least some bytes arrived."""


def _reset_as_closed(answer: ProbeAnswer) -> ProbeAnswer:
    return ProbeAnswer.CLOSED if answer is ProbeAnswer.RESET else answer


def _cut_state(kind: CutKind, *streams: Stream) -> LinkState:
    directions = {
        Stream.UPSTREAM: Direction(_LINK.source, _LINK.target, TrafficKind.REQUESTS),
        Stream.DOWNSTREAM: Direction(_LINK.target, _LINK.source, TrafficKind.REPLIES),
    }
    return state(_LINK, [cut([directions[stream] for stream in streams], kind, [_LINK])])


def _state_with(*toxics: Toxic) -> LinkState:
    return state(_LINK, [disturb("probe", [_LINK], toxics)])


_UP, _DOWN = Stream.UPSTREAM, Stream.DOWNSTREAM
_OK, _SILENCE, _CLOSED = ProbeAnswer.OK, ProbeAnswer.SILENCE, ProbeAnswer.CLOSED


def _expect_silence(*, done: int, done_later: int = 0, healed: ProbeAnswer) -> ProbeResult:
    return ProbeResult(
        busy=_SILENCE,
        idle=_SILENCE,
        connecting=_OK,
        fresh=_SILENCE,
        done=done,
        done_later=done_later,
        healed=healed,
    )


def _expect_break(
    busy: ProbeAnswer, fresh: ProbeAnswer, *, done: int, idle: ProbeAnswer = _SILENCE
) -> ProbeResult:
    return ProbeResult(
        busy=busy,
        idle=idle,
        connecting=_OK,
        fresh=fresh,
        done=done,
        done_later=0,
        healed=_CLOSED,
    )


PRIMITIVES: Final = (
    LinkPrimitive(
        name="refuse",
        broken=_cut_state(CutKind.REFUSE, _UP),
        expected=ProbeResult(
            busy=_CLOSED,
            idle=_CLOSED,
            connecting=ProbeAnswer.REFUSED,
            fresh=ProbeAnswer.REFUSED,
            done=0,
            done_later=0,
            healed=_CLOSED,
        ),
    ),
    LinkPrimitive(
        name="drop requests",
        broken=_cut_state(CutKind.DROP, _UP),
        expected=_expect_silence(done=0, healed=_CLOSED),
    ),
    LinkPrimitive(
        name="drop replies",
        broken=_cut_state(CutKind.DROP, _DOWN),
        expected=_expect_silence(done=2, healed=_CLOSED),
    ),
    LinkPrimitive(
        name="drop both",
        broken=_cut_state(CutKind.DROP, _UP, _DOWN),
        expected=_expect_silence(done=0, healed=_CLOSED),
    ),
    LinkPrimitive(
        name="stall requests",
        broken=_cut_state(CutKind.STALL, _UP),
        expected=_expect_silence(done=0, done_later=2, healed=_OK),
    ),
    LinkPrimitive(
        name="stall replies",
        broken=_cut_state(CutKind.STALL, _DOWN),
        expected=_expect_silence(done=2, healed=_OK),
    ),
    LinkPrimitive(
        name="stall both",
        broken=_cut_state(CutKind.STALL, _UP, _DOWN),
        expected=_expect_silence(done=0, done_later=2, healed=_OK),
    ),
    LinkPrimitive(
        name="close after a while",
        broken=_state_with(timeout(_UP, 50), timeout(_DOWN, 50)),
        expected=_expect_break(_CLOSED, _CLOSED, done=0, idle=_CLOSED),
        may_reset=True,
    ),
    LinkPrimitive(
        name="reset at requests",
        broken=_state_with(reset_peer(_UP)),
        expected=_expect_break(_CLOSED, ProbeAnswer.RESET, done=0),
    ),
    LinkPrimitive(
        name="reset at replies",
        broken=_state_with(reset_peer(_DOWN)),
        expected=_expect_break(_CLOSED, ProbeAnswer.RESET, done=2),
    ),
    LinkPrimitive(
        name="torn requests",
        broken=_state_with(limit_data(_UP, _TORN_BYTES)),
        expected=_expect_break(_CLOSED, _CLOSED, done=0),
    ),
    LinkPrimitive(
        name="torn replies",
        broken=_state_with(limit_data(_DOWN, _TORN_BYTES)),
        expected=_expect_break(ProbeAnswer.TORN, ProbeAnswer.TORN, done=2),
    ),
)
"""What Toxiproxy 2.12 was seen to do to connections (asyncio, Linux)."""


class ProbeConnection:
    """A client's connection to an echo server; one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._unanswered = 0

    @classmethod
    async def open(cls, address: Address) -> Self:
        return cls(*await asyncio.open_connection(*address))

    async def ask(self, timeout_s: float = ANSWER_S_MAX) -> ProbeAnswer:
        """Send a frame and wait for the answer to it, and to those before that had none."""
        self._unanswered += 1
        try:
            self._writer.write(ECHO_FRAME)
            await self._writer.drain()
        except ConnectionError:
            return ProbeAnswer.CLOSED  # it ended before: that it did so by a reset is no news
        answer = await self.receive(len(ECHO_FRAME) * self._unanswered, timeout_s)
        if answer is ProbeAnswer.OK:
            self._unanswered = 0
        return answer

    async def send(self, content: bytes) -> None:
        """Send without waiting for an answer."""
        self._writer.write(content)
        await self._writer.drain()

    async def receive(self, count: int, timeout_s: float) -> ProbeAnswer:
        """Wait for so many bytes."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._reader.readexactly(count)
        except TimeoutError:
            return ProbeAnswer.SILENCE
        except asyncio.IncompleteReadError as error:
            return ProbeAnswer.TORN if error.partial else ProbeAnswer.CLOSED
        except ConnectionError:
            return ProbeAnswer.RESET
        return ProbeAnswer.OK

    def close(self) -> None:
        self._writer.transport.abort()


@dataclass(slots=True, kw_only=True)
class EchoServer:
    """A server that sends back what it gets, behind a proxy of its own.

    Attributes:
        api: of the Toxiproxy server.
        spec: its proxy.
        done: whole frames that it has got.
    """

    api: ToxiproxyClient
    spec: ProxySpec
    done: int = 0
    _server: asyncio.Server | None = None
    _connections: list[ProbeConnection] = field(default_factory=list)
    _writers: list[asyncio.StreamWriter] = field(default_factory=list)

    @classmethod
    def on_ports(cls, api: ToxiproxyClient, ports: tuple[int, int]) -> Self:
        """A server and its proxy on these two ports, not started."""
        listen, upstream = (Address(HOST, port) for port in ports)
        return cls(api=api, spec=ProxySpec(f"probe-{secrets.token_hex(6)}", listen, upstream))

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, *self.spec.upstream)
        try:
            await self.api.create(self.spec)
        except BaseException:
            await self._close()
            raise
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            await self.api.delete([self.spec.name])
        finally:
            await self._close()

    async def _close(self) -> None:
        assert self._server is not None
        for connection in self._connections:
            connection.close()
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        await self._server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        held = 0
        try:
            while piece := await reader.read(65_536):
                held += len(piece)
                frames, held = divmod(held, len(ECHO_FRAME))
                self.done += frames
                writer.write(ECHO_FRAME * frames)
                await writer.drain()
        except ConnectionError:
            pass  # that is what it is for
        finally:
            writer.close()

    async def connect(self) -> ProbeConnection:
        """A new connection through the proxy, closed in the end."""
        connection = await ProbeConnection.open(self.spec.listen)
        self._connections.append(connection)
        return connection

    async def set_link_state(self, wanted: LinkState) -> None:
        """Bring the proxy to this state, as the mesh does.

        Raises:
            MeshError: it did not come about.
        """
        actual = await self._state()
        while todo := steps(actual, wanted):
            await self._apply_steps(todo)
            expected, actual = after(actual, todo), await self._state()
            if actual != expected:
                raise MeshError(f"the server took {todo} and has {actual}")
            if steps(actual, wanted):
                await asyncio.sleep(_FLUSH_S)

    async def _apply_steps(self, todo: Iterable[Step]) -> None:
        for step in todo:
            await self.api.apply(self.spec.name, step)

    async def _state(self) -> LinkState:
        proxies = await self.api.proxies()
        return proxies[self.spec.name].state


async def observe_fault(
    echo: EchoServer, broken: LinkState, timeout_s: float = ANSWER_S_MAX
) -> ProbeResult:
    """Apply a fault and observe it, waiting `timeout_s` for each answer."""
    busy, idle = await echo.connect(), await echo.connect()
    for connection in (busy, idle):
        if (answer := await connection.ask(_OPEN_S_MAX)) is not ProbeAnswer.OK:
            raise MeshError(f"a request through an open proxy had the answer: {answer}")
    before = echo.done
    await echo.set_link_state(broken)
    # The listener also hears what comes of waiting: a fault may take its time.
    of_busy, of_idle, (connecting, fresh) = await asyncio.gather(
        busy.ask(timeout_s),
        idle.receive(1, timeout_s + _LISTEN_S),
        _try_new_connection(echo, timeout_s),
    )
    during = echo.done
    await echo.set_link_state(LinkState())
    healed = await busy.ask(_OPEN_S_MAX)
    # The last is the one that has just been asked.
    later = echo.done - during - (healed is ProbeAnswer.OK)
    return ProbeResult(
        busy=of_busy,
        idle=of_idle,
        connecting=connecting,
        fresh=fresh,
        done=during - before,
        done_later=later,
        healed=healed,
    )


async def _try_new_connection(
    echo: EchoServer, timeout_s: float
) -> tuple[ProbeAnswer, ProbeAnswer]:
    try:
        connection = await echo.connect()
    except ConnectionRefusedError:
        return ProbeAnswer.REFUSED, ProbeAnswer.REFUSED
    return ProbeAnswer.OK, await connection.ask(timeout_s)


async def _probe_primitive(primitive: LinkPrimitive, echo: EchoServer) -> Probe:
    seen = await observe_fault(echo, primitive.broken)
    for timeout_s in RETRY_TIMEOUTS_S:
        if primitive.matches(seen) or primitive.shows_leak(seen):
            break
        seen = await observe_fault(echo, primitive.broken, timeout_s)
    passed = primitive.matches(seen)
    message = f"as expected: {seen}" if passed else f"expected {primitive.expected}; seen {seen}"
    return Probe(name=primitive.name, passed=passed, description=message)


async def _probe_latency(echo: EchoServer) -> Probe:
    took_s = await _exchange_s(echo, _state_with(latency(_UP, _LATENCY_MS)), len(ECHO_FRAME))
    return _check_duration("latency", took_s, _LATENCY_MS / 1000, f"{_LATENCY_MS} ms on requests")


async def _probe_bandwidth(echo: EchoServer) -> Probe:
    took_s = await _exchange_s(echo, _state_with(bandwidth(_UP, _KB_PER_S)), _BIG_BYTES)
    least_s = _BIG_BYTES / (_KB_PER_S * 1000)
    # The last piece goes out before its time is up.
    description = f"{_BIG_BYTES} bytes at {_KB_PER_S} kB/s"
    return _check_duration("bandwidth", took_s, least_s * 0.8, description)


def _check_duration(name: str, took_s: float, least_s: float, description: str) -> Probe:
    return Probe(
        name=name,
        passed=took_s >= least_s,
        description=f"{description}: took {took_s * 1000:.0f} ms,"
        f" expected at least {least_s * 1000:.0f} ms",
    )


async def _probe_slices(echo: EchoServer) -> Probe:
    sliced = slicer(_UP, _SLICE_BYTES, delay_us=_SLICE_US)
    count = _BIG_BYTES // 20
    took_s = await _exchange_s(echo, _state_with(sliced), count)
    # Slices may be joined again on their way, so only the pauses between them can be seen.
    least_s = (count // _SLICE_BYTES - 1) * _SLICE_US / 1_000_000
    description = f"{count} bytes in slices of {_SLICE_BYTES}"
    return _check_duration("slices", took_s, least_s, description)


async def _exchange_s(echo: EchoServer, broken: LinkState, count: int) -> float:
    """How long it takes until so many bytes have come back; at the end the link is open."""
    connection = await echo.connect()
    await echo.set_link_state(broken)
    clock_s = asyncio.get_running_loop().time
    began_s = clock_s()
    await connection.send(ECHO_FRAME * (count // len(ECHO_FRAME)))
    answer = await connection.receive(count // len(ECHO_FRAME) * len(ECHO_FRAME), PROBES_S_MAX)
    took_s = clock_s() - began_s
    if answer is not ProbeAnswer.OK:
        raise MeshError(f"a slowed exchange had the answer: {answer}")
    await echo.set_link_state(LinkState())
    return took_s


_ProbeFunction = Callable[[EchoServer], Coroutine[None, None, Probe]]

_PROBES: Final[Mapping[str, _ProbeFunction]] = {
    **{primitive.name: partial(_probe_primitive, primitive) for primitive in PRIMITIVES},
    "latency": _probe_latency,
    "bandwidth": _probe_bandwidth,
    "slices": _probe_slices,
}

PROBE_NAMES: Final = tuple(_PROBES)
"""All primitives that can be tried."""


async def run_probes(
    api: ToxiproxyClient, names: Collection[str] = PROBE_NAMES
) -> tuple[Probe, ...]:
    """Try primitives, all at once, in about a second.

    Args:
        api: of the server that the run uses.
        names: which.

    Raises:
        MeshError: the server or its proxies do not work at all.
    """
    for _ in range(_PORT_TRIES - 1):
        with suppress(_PortTaken):
            return await _run_probes_once(api, names)
    return await _run_probes_once(api, names)


class _PortTaken(MeshError):
    """Another process took a port after it was found free."""


async def _run_probes_once(api: ToxiproxyClient, names: Collection[str]) -> tuple[Probe, ...]:
    ports = free_ports(2 * len(names))
    pairs = zip(ports[::2], ports[1::2], strict=True)
    try:
        async with asyncio.timeout(PROBES_S_MAX), AsyncExitStack() as stack:
            echoes = [await stack.enter_async_context(EchoServer.on_ports(api, p)) for p in pairs]
            async with task_group() as group:
                tasks = [
                    group.create_task(_PROBES[name](echo))
                    for name, echo in zip(names, echoes, strict=True)
                ]
    except (TimeoutError, OSError, MeshError) as error:
        message = f"the links could not be tried: {str(error) or 'timed out'}"
        taken = "address already in use" in message.lower()
        raise (_PortTaken if taken else MeshError)(message) from error
    return tuple(task.result() for task in tasks)
