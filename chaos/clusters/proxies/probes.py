"""Tests that each network fault has the effect that the experiments rely on.

Before a trial, every fault is applied to an echo server behind the run's own Toxiproxy. A probe
observes a busy, an idle and a new connection, counts the requests that the server got, and tries
the old connection again after the fault.
"""

import asyncio
import enum
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

from chaos.checkers.recordings.recording import SelfTestResult
from chaos.clusters.local.ports import HOST
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient, first_error_task_group
from chaos.errors import MeshError
from chaos.faults import links
from chaos.faults.links import CutKind, Direction, Link, LinkEffect, Stream, Toxic
from dynamo.core.ids import Address, NodeId

ECHO_FRAME: Final = b"8 bytes."

ANSWER_S_MAX: Final = 0.3
"""The timeout after which a request counts as unanswered. Without a fault, a reply takes 1 ms."""

RETRY_TIMEOUTS_S: Final = (3.0, 6.0)
"""The timeouts of a probe's two retries. Retrying is safe: a busy machine can delay an expected
event, but cannot make bytes pass a cut link."""

PROBES_S_MAX: Final = 45.0

_OPEN_S_MAX: Final = 5.0
"""The timeout for a reply that must arrive, even on a busy machine."""

_LISTEN_S: Final = 0.05
_TORN_BYTES: Final = 6

_LINK: Final = Link("probe", "echo")
_REQUESTS = Direction("probe", "echo")
_REPLIES = Direction("echo", "probe")
_UP = Stream.UPSTREAM
_DOWN = Stream.DOWNSTREAM


class ProbeAnswer(enum.StrEnum):
    """The result of a request, or of an attempt to connect."""

    OK = "ok"
    SILENCE = "silence"
    """Nothing arrived before the timeout."""

    CLOSED = "closed"
    """The connection was closed before the reply."""

    RESET = "reset"
    """The connection was reset."""

    TORN = "torn"
    """Part of the reply arrived, and then the connection was closed."""

    REFUSED = "refused"
    """No connection was made."""


_OK = ProbeAnswer.OK
_SILENCE = ProbeAnswer.SILENCE
_CLOSED = ProbeAnswer.CLOSED
_RESET = ProbeAnswer.RESET
_TORN = ProbeAnswer.TORN
_REFUSED = ProbeAnswer.REFUSED


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeResult:
    """The observed effect of one fault. The defaults describe a link that drops all bytes.

    Attributes:
        busy: the result of a request on a connection that was opened before the fault.
        idle: what arrived on such a connection that sent no request.
        connecting: the result of opening a new connection.
        fresh: the result of a request on that new connection.
        done: the number of requests that the server executed during the fault.
        done_later: the number of requests sent during the fault that it executed afterwards.
        healed: the result of a request on the old connection, once the fault was over.
    """

    busy: ProbeAnswer = _SILENCE
    idle: ProbeAnswer = _SILENCE
    connecting: ProbeAnswer = _OK
    fresh: ProbeAnswer = _SILENCE
    done: int = 0
    done_later: int = 0
    healed: ProbeAnswer = _CLOSED

    def __str__(self) -> str:
        return (
            f"busy connection: {self.busy}, idle: {self.idle}, new: {self.connecting}, request on"
            f" new connection: {self.fresh}, executed during fault: {self.done}, executed later:"
            f" {self.done_later}, after healing: {self.healed}"
        )


class LinkFaultProbe(NamedTuple):
    """A link fault and its expected effect.

    With `may_reset`, a request may see a reset where an orderly close is expected.
    """

    name: str
    effect: LinkEffect
    expected: ProbeResult
    may_reset: bool = False

    def matches(self, seen: ProbeResult) -> bool:
        """Whether the observation is the expected one.

        Linux resets a connection that is closed with unread data. A server that closes on a timer
        therefore resets a request that arrives at that very moment. This is rare, but happens in
        one of three attempts if the server was delayed in between.
        """
        if self.may_reset:
            seen = replace(
                seen, busy=_reset_as_closed(seen.busy), fresh=_reset_as_closed(seen.fresh)
            )
        return seen == self.expected

    def shows_leak(self, seen: ProbeResult) -> bool:
        """Whether bytes got through that should have been blocked. Such a result is not retried."""
        expected = self.expected
        answers = (
            (seen.busy, expected.busy),
            (seen.idle, expected.idle),
            (seen.connecting, expected.connecting),
            (seen.fresh, expected.fresh),
        )
        return (
            any(got in (_OK, _TORN) and got is not due for got, due in answers)
            or seen.done > expected.done
            or seen.done + seen.done_later > expected.done + expected.done_later
        )

    async def probe(self, echo: "EchoServer") -> SelfTestResult:
        """Observe the fault. After a mismatch without leaked bytes, retry with longer timeouts."""
        for timeout_s in (ANSWER_S_MAX, *RETRY_TIMEOUTS_S):
            seen = await observe_fault(echo, self.effect, timeout_s)
            if (passed := self.matches(seen)) or self.shows_leak(seen):
                break
        message = f"as expected: {seen}" if passed else f"expected {self.expected}; observed {seen}"
        return SelfTestResult(name=self.name, passed=passed, description=message)


def _reset_as_closed(answer: ProbeAnswer) -> ProbeAnswer:
    return _CLOSED if answer is _RESET else answer


class SlowdownProbe(NamedTuple):
    """A toxic, and the minimum time that an exchange of `size_bytes` must take under it."""

    name: str
    toxic: Toxic
    size_bytes: int
    least_ms: int
    description: str

    async def probe(self, echo: "EchoServer") -> SelfTestResult:
        """Measure how long it takes until all bytes have come back."""
        clock_s = asyncio.get_running_loop().time
        connection = await echo.connect()
        await echo.set_link_fault(_toxics(self.toxic))
        began_s = clock_s()
        await connection.send(bytes(self.size_bytes))
        answer = await connection.receive(self.size_bytes, PROBES_S_MAX)
        took_ms = (clock_s() - began_s) * 1000
        if answer is not _OK:
            raise MeshError(f"request over a slowed link failed: {answer}")
        await echo.set_link_fault(LinkEffect())
        message = f"{self.description}: took {took_ms:.0f} ms, expected at least {self.least_ms} ms"
        return SelfTestResult(name=self.name, passed=took_ms >= self.least_ms, description=message)


def _cut(kind: CutKind, *directions: Direction) -> LinkEffect:
    return links.cut(directions, kind, [_LINK])


def _toxics(*toxics: Toxic) -> LinkEffect:
    return links.same_toxics_on_links("probe", [_LINK], toxics)


PRIMITIVES: Final = (
    LinkFaultProbe(
        "refuse",
        _cut(CutKind.REFUSE, _REQUESTS),
        ProbeResult(busy=_CLOSED, idle=_CLOSED, connecting=_REFUSED, fresh=_REFUSED),
    ),
    LinkFaultProbe("drop requests", _cut(CutKind.DROP, _REQUESTS), ProbeResult()),
    LinkFaultProbe("drop replies", _cut(CutKind.DROP, _REPLIES), ProbeResult(done=2)),
    LinkFaultProbe("drop both", _cut(CutKind.DROP, _REQUESTS, _REPLIES), ProbeResult()),
    LinkFaultProbe(
        "stall requests", _cut(CutKind.STALL, _REQUESTS), ProbeResult(done_later=2, healed=_OK)
    ),
    LinkFaultProbe("stall replies", _cut(CutKind.STALL, _REPLIES), ProbeResult(done=2, healed=_OK)),
    LinkFaultProbe(
        "stall both",
        _cut(CutKind.STALL, _REQUESTS, _REPLIES),
        ProbeResult(done_later=2, healed=_OK),
    ),
    LinkFaultProbe(
        "close after a while",
        _toxics(links.timeout(_UP, 50), links.timeout(_DOWN, 50)),
        ProbeResult(busy=_CLOSED, idle=_CLOSED, fresh=_CLOSED),
        may_reset=True,
    ),
    LinkFaultProbe(
        "reset at requests", _toxics(links.reset_peer(_UP)), ProbeResult(busy=_CLOSED, fresh=_RESET)
    ),
    LinkFaultProbe(
        "reset at replies",
        _toxics(links.reset_peer(_DOWN)),
        ProbeResult(busy=_CLOSED, fresh=_RESET, done=2),
    ),
    LinkFaultProbe(
        "torn requests",
        _toxics(links.limit_data(_UP, _TORN_BYTES)),
        ProbeResult(busy=_CLOSED, fresh=_CLOSED),
    ),
    LinkFaultProbe(
        "torn replies",
        _toxics(links.limit_data(_DOWN, _TORN_BYTES)),
        ProbeResult(busy=_TORN, fresh=_TORN, done=2),
    ),
)
"""Each link fault, with its observed effect on connections (Toxiproxy 2.12, asyncio, Linux)."""

_SLOWDOWNS: Final = (
    SlowdownProbe("latency", links.latency(_UP, 60), len(ECHO_FRAME), 60, "60 ms on requests"),
    # Less than 200 ms, because the last chunk is sent before its time slot ends.
    SlowdownProbe("bandwidth", links.bandwidth(_UP, 100), 20_000, 160, "20000 bytes at 100 kB/s"),
    # Slices may be coalesced in transit, so only the 14 pauses between them are observable.
    SlowdownProbe(
        "slices", links.slicer(_UP, 64, delay_us=10_000), 1000, 140, "1000 bytes in slices of 64"
    ),
)

_PROBES: Final = {row.name: row.probe for row in PRIMITIVES + _SLOWDOWNS}

PROBE_NAMES: Final = tuple(_PROBES)


class ProbeConnection:
    """A client's connection to an echo server; one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._unanswered = 0

    @classmethod
    async def open(cls, address: Address) -> Self:
        return cls(*await asyncio.open_connection(*address))

    async def request_echo(self, timeout_s: float = ANSWER_S_MAX) -> ProbeAnswer:
        """Send a frame, and wait for its echo and those of all earlier unanswered frames."""
        self._unanswered += 1
        try:
            self._writer.write(ECHO_FRAME)
            await self._writer.drain()
        except ConnectionError:
            return _CLOSED  # it was closed or reset before this request
        answer = await self.receive(len(ECHO_FRAME) * self._unanswered, timeout_s)
        if answer is _OK:
            self._unanswered = 0
        return answer

    async def send(self, content: bytes) -> None:
        """Send without waiting for a reply."""
        self._writer.write(content)
        await self._writer.drain()

    async def receive(self, count: int, timeout_s: float) -> ProbeAnswer:
        """Wait for `count` bytes, and return how the wait ended."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._reader.readexactly(count)
        except TimeoutError:
            return _SILENCE
        except asyncio.IncompleteReadError as error:
            return _TORN if error.partial else _CLOSED
        except ConnectionError:
            return _RESET
        return _OK

    def close(self) -> None:
        self._writer.transport.abort()


class EchoServer:
    """An echo server behind a mesh with a single link.

    Attributes:
        done: how many whole frames it has received.
    """

    def __init__(self) -> None:
        self.done = 0
        self._cleanup = AsyncExitStack()

    @asynccontextmanager
    async def run_server(self, api: ToxiproxyClient) -> AsyncIterator[Self]:
        """Serve inside the block, behind a new proxy that is created through `api`."""
        async with await asyncio.start_server(self._serve, HOST, 0) as server, self._cleanup:
            port = server.sockets[0].getsockname()[1]
            node = NodePorts(NodeId(_LINK.target), port, port)
            self._mesh = ProxyMesh(
                api, [node], [_LINK.source], clock_s=asyncio.get_running_loop().time
            )
            async with self._mesh:
                yield self

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._cleanup.callback(writer.transport.abort)
        held = 0
        with closing(writer), suppress(ConnectionError):
            while piece := await reader.read(65_536):
                frames, held = divmod(held + len(piece), len(ECHO_FRAME))
                self.done += frames
                writer.write(ECHO_FRAME * frames)
                await writer.drain()

    async def connect(self) -> ProbeConnection:
        """Open a connection through the proxy. It is closed when `run_server` exits."""
        connection = await ProbeConnection.open(self._mesh.address_of(_LINK))
        self._cleanup.callback(connection.close)
        return connection

    async def set_link_fault(self, effect: LinkEffect) -> None:
        """Make this the link's only fault. Raises `MeshError` if it does not take effect."""
        await self._mesh.apply("probe", effect)


async def observe_fault(echo: EchoServer, effect: LinkEffect, timeout_s: float) -> ProbeResult:
    """Apply a fault and observe it, waiting `timeout_s` for each reply."""
    busy = await echo.connect()
    idle = await echo.connect()
    for connection in (busy, idle):
        if (answer := await connection.request_echo(_OPEN_S_MAX)) is not _OK:
            raise MeshError(f"request through a healthy proxy failed: {answer}")
    before = echo.done
    await echo.set_link_fault(effect)
    # The idle connection listens a little longer, since a fault may take effect late.
    of_busy, of_idle, (connecting, fresh) = await asyncio.gather(
        busy.request_echo(timeout_s),
        idle.receive(1, timeout_s + _LISTEN_S),
        _try_new_connection(echo, timeout_s),
    )
    during = echo.done
    await echo.set_link_fault(LinkEffect())
    healed = await busy.request_echo(_OPEN_S_MAX)
    # The request that was sent just now, after the fault, does not count.
    later = echo.done - during - (healed is _OK)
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
        return _REFUSED, _REFUSED
    return _OK, await connection.request_echo(timeout_s)


async def run_probes(
    api: ToxiproxyClient, names: Collection[str] = PROBE_NAMES
) -> tuple[SelfTestResult, ...]:
    """Run these probes through the server of `api`, concurrently, in about a second.

    Raises:
        MeshError: the server or its proxies do not work at all.
    """
    try:
        async with asyncio.timeout(PROBES_S_MAX), AsyncExitStack() as stack:
            echoes = {
                n: await stack.enter_async_context(EchoServer().run_server(api)) for n in names
            }
            async with first_error_task_group() as group:
                tasks = [group.create_task(_PROBES[name](echo)) for name, echo in echoes.items()]
    except (TimeoutError, OSError, MeshError) as error:
        raise MeshError(f"link self-test could not run: {str(error) or 'timed out'}") from error
    return tuple(task.result() for task in tasks)
