import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from chaos.simulation.connection import DEFAULT_HIGH_BYTES, KERNEL_BYTES_MAX
from chaos.simulation.links import BandwidthLimit, Cut, LatencyProfile
from chaos.simulation.loop import VirtualLoop, simulate
from chaos.simulation.network import DIAL_S_MAX, Network
from chaos.simulation.process import Process
from chaos.simulation.trace import EventTrace
from dynamo.core.ids import Address
from dynamo.rpc.wire import Wire

PORT = 9098
# Nothing below waits longer than this for what is under way.
SETTLE_S = 0.1


class Recorder(asyncio.Protocol):
    """Notes what its transport tells it."""

    def __init__(self, *, echo: bool = False) -> None:
        self.events: list[str] = []
        self.data = b""
        self.pieces = 0
        self.echo = echo
        self.answered = asyncio.Event()
        self.transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.events.append("made")

    def data_received(self, data: bytes) -> None:
        self.data += data
        self.pieces += 1
        self.answered.set()
        if self.echo:
            self.transport.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.events.append("lost" if exc is None else type(exc).__name__)

    def pause_writing(self) -> None:
        self.events.append("pause")

    def resume_writing(self) -> None:
        self.events.append("resume")


class Pair:
    """Two simulated hosts, a and b, with a record of the traffic between them."""

    def __init__(self, loop: VirtualLoop, weather: LatencyProfile) -> None:
        self.trace = EventTrace(loop.time)
        self.network = Network(loop, random.Random(1), weather, self.trace)
        self.a = Process(loop, "a")
        self.b = Process(loop, "b")
        self.wire_a: Wire = self.network.attach_process(self.a)
        self.wire_b: Wire = self.network.attach_process(self.b)
        self.served: list[Recorder] = []

    def serve(self) -> Recorder:
        protocol = Recorder(echo=True)
        self.served.append(protocol)
        return protocol

    async def listen(self) -> None:
        await self.b.call(self.wire_b.listen(Address("b", PORT), self.serve))

    async def dial(self) -> Recorder:
        client = Recorder()
        await self.a.call(self.wire_a.dial(Address("b", PORT), lambda: client))
        return client


def with_pair(
    scenario: Callable[[Pair], Awaitable[Any]],
    weather: LatencyProfile | None = None,
    limit_s: float = 600,
) -> Any:
    async def main(loop: VirtualLoop) -> Any:
        pair = Pair(loop, weather or LatencyProfile())
        await pair.listen()
        return await scenario(pair)

    return simulate(main, limit_s=limit_s)


def test_bytes_arrive_in_order_despite_fragmentation() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        sent = b""
        for number in range(200):
            data = b"%d." % number
            client.transport.write(data)
            sent += data
            if number % 10 == 0:
                await asyncio.sleep(0.001)
        await asyncio.sleep(SETTLE_S)
        assert pair.served[0].data == client.data == sent
        assert 1 < pair.served[0].pieces != 200

    with_pair(scenario, LatencyProfile(split_share=0.5))


def test_split_share_setting_controls_fragmentation() -> None:
    async def scenario(pair: Pair) -> int:
        client = await pair.dial()
        client.transport.write(b"0123456789")
        await asyncio.sleep(SETTLE_S)
        assert pair.served[0].data == b"0123456789"
        return pair.served[0].pieces

    assert with_pair(scenario, LatencyProfile(split_share=1.0)) > 1
    assert with_pair(scenario, LatencyProfile(split_share=0.0)) == 1


def test_latency_applies_in_each_direction() -> None:
    async def scenario(pair: Pair) -> tuple[float, float]:
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        client = await pair.dial()
        dialled_s = loop.time()
        client.transport.write(b"x")
        await client.answered.wait()
        return dialled_s - begun_s, loop.time() - dialled_s

    weather = LatencyProfile(base_s=(0.5, 0.5), jitter_s=0.0, spike_share=0.0)
    dial_s, echo_s = with_pair(scenario, weather)
    assert dial_s == pytest.approx(1.0)
    assert echo_s == pytest.approx(1.0)


def test_connections_share_limited_bandwidth() -> None:
    async def scenario(pair: Pair) -> None:
        loop, large, small = pair.network.loop, await pair.dial(), await pair.dial()
        pair.network.link("a", "b").bottleneck = BandwidthLimit(loop, bytes_per_s=1_000_000)
        large.transport.write(sent := random.Random(0).randbytes(2_000_000))
        small.transport.write(b"x")
        await asyncio.sleep(1)
        assert small.data == b"x"
        assert len(pair.served[0].data) == pytest.approx(1_000_000, rel=0.05)
        await asyncio.sleep(1 + SETTLE_S)
        assert pair.served[0].data == sent

    with_pair(scenario, LatencyProfile(spike_share=0.0))


def test_same_seed_produces_same_trace() -> None:
    async def scenario(pair: Pair) -> str:
        client = await pair.dial()
        for number in range(50):
            client.transport.write(b"x" * number)
            await asyncio.sleep(0.0003)
        await asyncio.sleep(SETTLE_S)
        return pair.trace.digest()

    digest = with_pair(scenario)
    assert with_pair(scenario) == digest
    assert with_pair(scenario, LatencyProfile(jitter_s=0.0006)) != digest


def test_close_flushes_data_and_closes_both_ends() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        client.transport.write(b"last words")
        client.transport.close()
        client.transport.write(b"too late")
        assert client.transport.is_closing()
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "lost"]
        assert pair.served[0].events == ["made", "lost"]
        assert pair.served[0].data == b"last words"

    with_pair(scenario)


def test_half_closed_connection_can_still_read() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        server = pair.served[0]
        server.eof_received = lambda: server.transport.write(b"answer") or True
        client.transport.write_eof()
        await asyncio.sleep(SETTLE_S)
        assert (client.data, client.events, server.events) == (b"answer", ["made"], ["made"])

    with_pair(scenario)


def test_abort_resets_peer() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        client.transport.write(b"never sent")
        client.transport.abort()
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "lost"]
        assert pair.served[0].events == ["made", "ConnectionResetError"]
        assert pair.served[0].data == b""

    with_pair(scenario)


def test_connection_is_refused_without_listener() -> None:
    async def scenario(pair: Pair) -> None:
        with pytest.raises(ConnectionRefusedError):
            await pair.a.call(pair.wire_a.dial(Address("b", 1), Recorder))
        with pytest.raises(ConnectionRefusedError):
            await pair.b.call(pair.wire_b.dial(Address("a", PORT), Recorder))

    with_pair(scenario)


def test_listen_rejects_address_in_use_and_foreign_address() -> None:
    async def scenario(pair: Pair) -> None:
        wire = pair.wire_a
        listener = await wire.listen(Address("a", PORT), Recorder)
        with pytest.raises(OSError, match="already in use"):
            await wire.listen(Address("a", PORT), Recorder)
        listener.close()
        await wire.listen(Address("a", PORT), Recorder)
        with pytest.raises(OSError, match="not an address of a"):
            await wire.listen(Address("b", PORT + 1), Recorder)

    with_pair(scenario)


# -- flow control --------------------------------------------------------------------------------


def test_paused_reader_receives_buffered_data_on_resume() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        server = pair.served[0]
        server.transport.pause_reading()
        client.transport.write(b"held")
        client.transport.write(b" back")
        client.transport.close()
        await asyncio.sleep(SETTLE_S)
        assert server.data == b""
        assert server.events == ["made"]
        server.transport.resume_reading()
        await asyncio.sleep(SETTLE_S)
        assert server.data == b"held back"
        assert server.events == ["made", "lost"]

    with_pair(scenario)


def test_writer_is_paused_while_peer_does_not_read() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        server = pair.served[0]
        server.echo = False
        server.transport.pause_reading()
        client.transport.write(b"x" * KERNEL_BYTES_MAX)
        assert client.transport.get_write_buffer_size() == 0
        client.transport.write(b"x" * DEFAULT_HIGH_BYTES)
        assert client.events == ["made"]
        client.transport.write(b"x")
        assert client.events == ["made", "pause"]
        client.transport.close()
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "pause"]  # what was written has to leave first
        server.transport.resume_reading()
        await asyncio.sleep(SETTLE_S)
        assert client.events[-1] == "lost"
        assert len(server.data) == KERNEL_BYTES_MAX + DEFAULT_HIGH_BYTES + 1

    with_pair(scenario, LatencyProfile(split_share=0.0))


def test_paused_writer_is_resumed() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        client.transport.set_write_buffer_limits(high=10)
        client.transport.write(b"x" * (KERNEL_BYTES_MAX + 11))
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "pause", "resume"]

    with_pair(scenario)


# -- cuts ----------------------------------------------------------------------------------------


def test_link_in_refuse_mode_resets_connections_and_refuses_new_ones() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        pair.network.cut("a", "b", Cut.REFUSE)
        await asyncio.sleep(SETTLE_S)
        assert client.events == pair.served[0].events == ["made", "ConnectionResetError"]
        with pytest.raises(ConnectionRefusedError):
            await pair.dial()
        pair.network.heal("a", "b")
        await pair.dial()

    with_pair(scenario)


@pytest.mark.parametrize(("source", "target", "arrived"), [("a", "b", b""), ("b", "a", b"x")])
def test_dropping_data_in_one_direction_silently_breaks_connection(
    source: str, target: str, arrived: bytes
) -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        pair.network.cut(source, target, Cut.DROP)
        client.transport.write(b"x")
        await asyncio.sleep(60)
        assert pair.served[0].data == arrived
        assert client.data == b""
        pair.network.heal_all()
        client.transport.write(b"y")
        await asyncio.sleep(60)
        assert client.data == b""
        assert client.events == ["made"]

    with_pair(scenario)


def test_idle_connection_survives_link_in_drop_mode() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        pair.network.cut("a", "b", Cut.DROP)
        await asyncio.sleep(60)
        pair.network.heal("a", "b")
        client.transport.write(b"x")
        await asyncio.sleep(SETTLE_S)
        assert client.data == b"x"

    with_pair(scenario)


def test_stalled_bytes_arrive_in_order_after_heal() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        pair.network.cut("a", "b", Cut.STALL)
        client.transport.write(b"1")
        await asyncio.sleep(30)
        client.transport.write(b"2")
        client.transport.close()
        await asyncio.sleep(30)
        assert pair.served[0].data == b""
        pair.network.heal("a", "b")
        await asyncio.sleep(SETTLE_S)
        assert pair.served[0].data == b"12"
        assert pair.served[0].events == ["made", "lost"]

    with_pair(scenario)


@pytest.mark.parametrize("mode", [Cut.DROP, Cut.STALL])
@pytest.mark.parametrize(("source", "target"), [("a", "b"), ("b", "a")])
def test_connecting_over_unresponsive_link_waits_until_it_heals(
    mode: Cut, source: str, target: str
) -> None:
    async def scenario(pair: Pair) -> None:
        loop = asyncio.get_running_loop()
        pair.network.cut(source, target, mode)
        begun_s = loop.time()
        with pytest.raises(TimeoutError):
            await pair.dial()
        assert DIAL_S_MAX < loop.time() - begun_s < DIAL_S_MAX + 2
        loop.call_later(10, pair.network.heal, source, target)
        begun_s = loop.time()
        await pair.dial()
        assert 10 < loop.time() - begun_s < 12

    with_pair(scenario)


def test_reset_affects_only_given_hosts() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        pair.network.reset("c", "b")
        await asyncio.sleep(SETTLE_S)
        assert client.events == pair.served[0].events == ["made"]
        pair.network.reset("b", "a")
        await asyncio.sleep(SETTLE_S)
        assert client.events == pair.served[0].events == ["made", "ConnectionResetError"]

    with_pair(scenario)


# -- hosts that stop -----------------------------------------------------------------------------


def kill(pair: Pair, *, silent: bool) -> None:
    pair.b.kill()
    pair.network.kill("b", silent=silent)


def test_killing_process_closes_its_connections() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)
        kill(pair, silent=False)
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "lost"]
        assert pair.served[0].events == ["made"]
        with pytest.raises(ConnectionRefusedError):
            await pair.dial()
        with pytest.raises(OSError, match="powered off"):
            await pair.wire_b.listen(Address("b", PORT), pair.serve)

    with_pair(scenario)


def test_data_sent_before_kill_is_delivered_before_eof() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        await asyncio.sleep(SETTLE_S)

        async def answer() -> None:
            pair.served[0].transport.write(b"last")

        await pair.b.call(answer())
        kill(pair, silent=False)
        await asyncio.sleep(SETTLE_S)
        assert client.data == b"last"
        assert client.events == ["made", "lost"]

    with_pair(scenario)


def test_powered_off_host_is_silent_until_restarted() -> None:
    async def scenario(pair: Pair) -> None:
        client = await pair.dial()
        kill(pair, silent=True)
        client.transport.write(b"x")
        await asyncio.sleep(60)
        assert client.events == ["made"]
        pair.b = Process(pair.a._loop, "b")
        pair.wire_b = pair.network.attach_process(pair.b)
        await pair.listen()
        client.transport.write(b"x")
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "ConnectionResetError"]
        assert (await pair.dial()).events == ["made"]

    with_pair(scenario)


def test_paused_process_buffers_connections_and_data() -> None:
    async def scenario(pair: Pair) -> None:
        pair.b.pause()
        client = await pair.dial()
        client.transport.write(b"x")
        await asyncio.sleep(60)
        assert pair.served == []
        pair.b.resume()
        await asyncio.sleep(SETTLE_S)
        assert client.data == b"x"

    with_pair(scenario)


def test_reset_before_accept_calls_connection_made_and_lost() -> None:
    async def scenario(pair: Pair) -> None:
        pair.b.pause()
        await pair.dial()
        pair.network.reset("a", "b")
        await asyncio.sleep(SETTLE_S)
        pair.b.resume()
        await asyncio.sleep(SETTLE_S)
        assert pair.served[0].events == ["made", "ConnectionResetError"]

    with_pair(scenario)


def test_protocol_exception_fails_simulation() -> None:
    class Failing(Recorder):
        def data_received(self, data: bytes) -> None:
            raise KeyError("data")

    async def scenario(pair: Pair) -> None:
        client = Failing()
        await pair.a.call(pair.wire_a.dial(Address("b", PORT), lambda: client))
        client.transport.write(b"x")
        await asyncio.sleep(SETTLE_S)
        assert client.events == ["made", "lost"]

    with pytest.raises(AssertionError, match="Failing"):
        with_pair(scenario)
