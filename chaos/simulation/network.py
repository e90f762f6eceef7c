"""In-memory hosts and links that replace TCP, providing a `Wire` for each simulated node.

A cut affects a directed link: all bytes from host a to host b. These are a's requests on its own
connections, and its replies on connections that b opened. A connection attempt needs both
directions, and is repeated every second until it succeeds or the caller gives up.

If a host's process is killed, its kernel closes the connections. If the host loses power, it is
silent until it is powered on again, and its kernel then resets any connection that it does not
recognise.
"""

import asyncio
import errno
import math
import random
from collections.abc import Container, Iterable, Iterator

from chaos.simulation.connection import Endpoint, Host, Pipe
from chaos.simulation.links import (
    BandwidthLimit,
    Cut,
    LatencyProfile,
    SimulatedLink,
    SimulatedStream,
)
from chaos.simulation.loop import VirtualLoop
from chaos.simulation.process import Process
from chaos.simulation.trace import EventTrace
from dynamo.core.ids import Address
from dynamo.rpc.wire import ListeningPort, ProtocolFactory

# How long Linux retransmits a new connection's SYN (six times in reality) before giving up.
DIAL_S_MAX = 127.0
DIAL_AGAIN_S = 1.0


class Network:
    """All hosts and links of one simulation."""

    def __init__(
        self, loop: VirtualLoop, rng: random.Random, weather: LatencyProfile, trace: EventTrace
    ) -> None:
        self.loop = loop
        self.trace = trace
        self._rng = rng
        self._weather = weather
        self._bytes_per_s = math.inf
        self._hosts: dict[str, Host] = {}
        self._links: dict[tuple[str, str], SimulatedLink] = {}
        self._streams: dict[tuple[str, str], tuple[SimulatedStream, SimulatedStream]] = {}

    def host(self, name: str) -> Host:
        """Return the host with this name, creating it if necessary."""
        return self._hosts.setdefault(name, Host(name))

    def link(self, source: str, target: str) -> SimulatedLink:
        """The direction from `source` to `target`."""
        link = self._links.get((source, target))
        if link is None:
            link = SimulatedLink(source, target, self._weather, self._rng)
            self._links[source, target] = link
            self._limit(link)
        return link

    def streams(self, dialler: str, listener: str) -> tuple[SimulatedStream, SimulatedStream]:
        """The request and reply streams of the connections that `dialler` opens to `listener`."""
        return self._streams.setdefault((dialler, listener), (SimulatedStream(), SimulatedStream()))

    def limit_bandwidth(self, bytes_per_s: float) -> None:
        """Limit the bandwidth of every link from now on, including links that are created later."""
        self._bytes_per_s = bytes_per_s
        for link in self._links.values():
            self._limit(link)

    def _limit(self, link: SimulatedLink) -> None:
        if link.bottleneck:
            link.bottleneck.bytes_per_s = self._bytes_per_s
        elif self._bytes_per_s < math.inf:
            link.bottleneck = BandwidthLimit(self.loop, self._bytes_per_s)

    def links_among(self, names: Container[str]) -> list[SimulatedLink]:
        """The links between these hosts that have been used or cut."""
        return [link for (a, b), link in self._links.items() if a in names and b in names]

    def attach_process(self, process: Process) -> "HostWire":
        """Attach a process to the host of the same name, and return its `Wire`."""
        host = self.host(process.name)
        assert host.process is None, f"{host.name} is already running"
        host.process = process
        host.powered = True
        return HostWire(self, host, process)

    def kill(self, name: str, *, silent: bool = False) -> None:
        """Detach a host's dead process. `silent` means a power loss, so peers are not notified."""
        host = self.host(name)
        host.process = None
        host.powered = not silent
        host.listening.clear()
        for end in host.ends:
            end.close_on_process_death(silent=silent)
        host.ends.clear()

    # -- cuts --------------------------------------------------------------------------------------

    def cut(self, source: str, target: str, mode: Cut) -> None:
        """Cut the direction from `source` to `target`."""
        link = self.link(source, target)
        self._reopen(link)
        link.cut = mode
        link.changed_s = self.loop.time()
        if mode is Cut.REFUSE:
            self.reset(source, target)

    def heal(self, source: str, target: str) -> None:
        """Restore the direction from `source` to `target`."""
        self._reopen(self.link(source, target))

    def heal_all(self) -> None:
        """End the cuts of all links."""
        for link in self._links.values():
            self._reopen(link)

    def reset(self, a: str, b: str) -> None:
        """Reset all connections between two hosts, regardless of which host opened them."""
        for host, other in ((a, b), (b, a)):
            for end in self._ends_between(host, other):
                error = ConnectionResetError("connection reset by peer")
                self.link(other, host).changed_s = self.loop.time()
                self.loop.call_later(
                    self.link(other, host).draw_latency_s(), end.on_kernel_reset, error
                )

    def cut_stream(self, stream: SimulatedStream, mode: Cut | None) -> None:
        """Cut a stream, or restore it if `mode` is None.

        As with Toxiproxy, ending a `DROP` cut resets the stream's connections.
        """
        before = stream.cut
        stream.cut = mode
        if before is mode:
            return
        if mode is Cut.REFUSE or before is Cut.DROP:
            for host in self._hosts.values():
                for end in host.ends:
                    if end.sends_through(stream):
                        end.reset()
        if before is Cut.STALL:
            for link in self._links.values():
                self._release(link)

    def _ends_between(self, host: str, other: str) -> Iterator[Endpoint]:
        for end in self.host(host).ends:
            if end.get_extra_info("peername")[0] == other:
                yield end

    def _reopen(self, link: SimulatedLink) -> None:
        if link.cut is not None:
            link.cut = None
            link.changed_s = self.loop.time()
        self._release(link)

    def _release(self, link: SimulatedLink) -> None:
        stalled = link.stalled
        link.stalled = []
        for arrive in stalled:
            self.loop.call_later(link.draw_latency_s(), arrive)

    # -- connections -------------------------------------------------------------------------------

    async def connect(self, source: Host, address: Address, factory: ProtocolFactory) -> Endpoint:
        """Open a connection and return the caller's end; see `Wire.dial`.

        Call this in the simulated process of `source`.
        """
        process = source.process
        assert process is not None
        there = self.link(source.name, address.host)
        back = self.link(address.host, source.name)
        await self._pass((there, back), self.host(address.host))
        target = self.host(address.host)
        accept = target.listening.get(address.port)
        pairs = [self.streams(name, address.host) for name in (source.name, *source.follows)]
        requests, replies = zip(*pairs, strict=True)
        is_refused = any(stream.cut is Cut.REFUSE for stream in requests)
        if target.process is None or accept is None or is_refused:
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"connection refused by {address}")
        near = Address(source.name, source.next_port())
        name = f"{near}>{address}"
        out = Pipe(self.loop, there, requests, self.trace, name)
        back_in = Pipe(self.loop, back, replies, self.trace, f"{address}>{near}")
        client = Endpoint(
            self.loop, process, source, out, here=near, there=address, trace=self.trace
        )
        server = Endpoint(
            self.loop, target.process, target, back_in, here=address, there=near, trace=self.trace
        )
        out.sender = client
        out.receiver = server
        back_in.sender = server
        back_in.receiver = client
        source.track_connection(client)
        target.track_connection(server)
        self.trace.add_to_digest(f"{name} connected")
        accepting = target.process.context
        self.loop.call_soon(lambda: server.attach_protocol(out, accept()), context=accepting)
        client.attach_protocol(back_in, factory())
        return client

    async def _pass(self, links: Iterable[SimulatedLink], target: Host) -> None:
        """Simulate the TCP handshake: wait for one packet to `target`, and one back."""
        give_up_s = self.loop.time() + DIAL_S_MAX
        for link in links:
            await asyncio.sleep(link.draw_latency_s())
            while link.cut is not None or not target.powered:
                if link.cut is Cut.REFUSE:
                    raise ConnectionRefusedError(
                        errno.ECONNREFUSED, f"connection to {target.name} refused"
                    )
                if self.loop.time() >= give_up_s:
                    raise TimeoutError(errno.ETIMEDOUT, f"connection to {target.name} timed out")
                await asyncio.sleep(DIAL_AGAIN_S)


class HostWire:
    """The network as one process sees it. Once the process is dead, its calls raise `OSError`."""

    def __init__(self, network: Network, host: Host, process: Process) -> None:
        self._network = network
        self._host = host
        self._process = process

    async def resolve(self, host: str) -> list[str]:
        return [host]

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        self._check()
        await self._network.connect(self._host, address, factory)

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        self._check()
        if address.host != self._host.name:
            raise OSError(errno.EADDRNOTAVAIL, f"{address} is not an address of {self._host.name}")
        if address.port in self._host.listening:
            raise OSError(errno.EADDRINUSE, f"address {address} is already in use")
        self._host.listening[address.port] = factory
        return _Listening(self._host, address.port, factory)

    def _check(self) -> None:
        if self._host.process is not self._process:
            raise OSError(errno.ENETDOWN, f"{self._host.name} is powered off")


class _Listening:
    """A listening port on a host."""

    def __init__(self, host: Host, port: int, factory: ProtocolFactory) -> None:
        self._host = host
        self._port = port
        self._factory = factory

    def close(self) -> None:
        if self._host.listening.get(self._port) is self._factory:
            del self._host.listening[self._port]
