"""A bottleneck through which all traffic of one simulated node passes."""

from collections import Counter

from chaos.simulation.links import BandwidthLimit

SLOWEST_BYTES_PER_S = 30_000
"""The lowest speed at which the manual guarantees that repair makes progress."""

SLACK = 3
SLACK_S = 30.0
"""Repair may take `SLACK` times the transfer time, plus `SLACK_S` to notice what is missing."""


def repair_s_max(size_bytes, bytes_per_s=SLOWEST_BYTES_PER_S):
    return SLACK * size_bytes / bytes_per_s + SLACK_S


class Bottleneck:
    """Limits the bandwidth between one node and all others, separately in each direction.

    Attributes:
        bytes_by_peer: the bytes that have passed, in either direction.
    """

    def __init__(self, world, name, bytes_per_s=SLOWEST_BYTES_PER_S):
        self.name = name
        self.bytes_by_peer = Counter()
        self._world = world
        self._inward = _CountedLimit(world.loop, bytes_per_s, self._count)
        self._outward = _CountedLimit(world.loop, bytes_per_s, self._count)
        self._changed_s = world.loop.time()
        self._earlier_capacity_bytes = 0.0
        for peer in self.peers:
            world.network.link(peer, name).bottleneck = self._inward
            world.network.link(name, peer).bottleneck = self._outward
        world.note_fault(name, f"the link of {name} carries {bytes_per_s:.0f} B/s")

    @property
    def peers(self):
        return [peer for peer in self._world.names if peer != self.name]

    @property
    def bytes_per_s(self):
        return self._inward.bytes_per_s

    @property
    def capacity_bytes(self):
        """How many bytes each direction could have carried so far."""
        elapsed_s = self._world.loop.time() - self._changed_s
        return self._earlier_capacity_bytes + elapsed_s * self.bytes_per_s

    @property
    def is_congested(self):
        """Whether either direction has at least half a second of data queued."""
        return max(self._inward.queued_bytes, self._outward.queued_bytes) > self.bytes_per_s / 2

    def change_speed(self, bytes_per_s):
        self._earlier_capacity_bytes = self.capacity_bytes
        self._changed_s = self._world.loop.time()
        self._inward.bytes_per_s = bytes_per_s
        self._outward.bytes_per_s = bytes_per_s
        self._world.note_fault(self.name, f"the link of {self.name} carries {bytes_per_s:.0f} B/s")

    def _count(self, link, size_bytes):
        peer = link.target if link.source == self.name else link.source
        self.bytes_by_peer[peer] += size_bytes


def delay_links(world, name, delay_s):
    """Set the latency between one node and all others, in each direction."""
    for peer in world.names:
        if peer != name:
            world.network.link(peer, name).base_s = delay_s
            world.network.link(name, peer).base_s = delay_s


class _CountedLimit(BandwidthLimit):
    def __init__(self, loop, bytes_per_s, count):
        super().__init__(loop, bytes_per_s)
        self._count = count

    @property
    def queued_bytes(self):
        return sum(size_bytes for packets in self._waiting.values() for size_bytes, _ in packets)

    def send(self, connection, size_bytes, on_sent):
        def count_and_continue():
            self._count(connection.link, size_bytes)
            on_sent()

        super().send(connection, size_bytes, count_and_continue)
