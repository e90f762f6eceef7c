"""The ways in which a cluster can differ from the default for a whole simulation."""

from dataclasses import replace
from itertools import permutations

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.links import LatencyProfile
from dynamo.core.chunks.workspace import LEAF_BYTES
from dynamo.core.ids import Bucket
from tests.simulation.support.chunks import small_chunks
from tests.simulation.support.full_disks import BAD_DISK_ERRORS
from tests.simulation.swarm.cluster.plans import SLOW_READ_S
from tests.simulation.swarm.engine.part import OneOf, Part
from tests.simulation.swarm.engine.ports import ask_redis
from tests.simulation.swarm.parts.regions import Regions

REDIS = Bucket(b"redis", b"")
CACHE_DATABASE = 14

COLD_COUNTS = (0, 0, 0, 0, 0, 0, 1)
"""With these `counts`, one seed of a profile in seven has cold caches."""


class SharedMachines(Part):
    """Some machines run several nodes, and quorums count machines."""

    name = "shared-machines"
    machines = 3

    def prepare_machines(self, world):
        for number, machine in enumerate(world.machines.values()):
            machine.settings["machine"] = f"m{number % self.machines + 1}"


class MixedReplicaCounts(Part):
    """Each bucket type has its own `n_val`."""

    name = "mixed-n_val"
    weight = 2
    n_vals = (1, 1, 2, 3, 4, 5)

    async def set_up(self):
        site = self.site
        in_use = {workload.bucket_type for workload in site.workloads}
        machine_count = len(set(map(site.machine_of, self.world.names)))
        for name in sorted(in_use | {"default", "redis"}):
            lowest = 2 if site.loses_data and name in in_use else 1
            n_val = self.rng.choice([n for n in self.n_vals if lowest <= n <= machine_count])
            response = await site.set_properties(Bucket(name.encode(), b""), {"n_val": n_val})
            assert response.status == 204, response
            await site.wait_until_settled()


class SlowLinks(Part):
    """The nodes are far apart."""

    name = "slow-links"
    weight = 2
    round_trip_s = OneOf(0.02, 0.1, 0.1, 0.2, 0.3, 0.4)

    def installed(self):
        """Undo the tiny chunks of a seed, with which a short list takes many round trips."""
        return small_chunks(LEAF_BYTES) if self.round_trip_s > 0.1 else super().installed()

    def prepare_machines(self, world):
        self.site.round_trip_s = self.round_trip_s
        self.site.note(f"round trips take {self.site.round_trip_s} s")
        world.on_start.append(self._add_distance)

    async def _add_distance(self, machine, _wire):
        if machine.starts == 1:
            for pair in permutations(self.world.machines, 2):
                link = self.world.network.link(*pair)
                link.base_s = max(link.base_s, self._draw_latency_s())

    def _draw_latency_s(self):
        return self.site.round_trip_s / 2


class UnevenLinks(SlowLinks):
    """Some links are much slower than others, so a write reaches its replicas one by one."""

    name = "uneven-links"
    weight = 1
    conflicts = {"slow-links": "both set the latency of all links"}
    round_trip_s = OneOf(0.04, 0.1)

    def _draw_latency_s(self):
        return self.rng.choice((0, 0, self.site.round_trip_s / 2))


class SmallDisks(Part):
    """Each disk has room for the workloads, but not for many times their size."""

    name = "small-disks"
    excused = BAD_DISK_ERRORS
    disk_bytes = 2 * 2**20

    def prepare_machines(self, world):
        world.on_start.append(self._limit)

    async def _limit(self, machine, _wire):
        machine.disk.bytes_max = self.disk_bytes


class Eviction(SmallDisks):
    """A cache has filled the disks, so nodes must evict its keys to make room for any write."""

    name = "eviction"
    value_bytes = 60_000

    async def set_up(self):
        site = self.site
        cache = Bucket(b"redis", b"%d" % CACHE_DATABASE)
        await site.set_properties(cache, {"eviction": "allkeys-random"})
        await site.wait_until_settled()
        copies_per_node = site.properties_of(cache).n_val / len(self.world.names)
        value = make_incompressible_text(self.value_bytes)
        for number in range(int(self.disk_bytes / self.value_bytes / copies_per_node)):
            node = self.rng.choice(self.world.names)
            replies = await ask_redis(node, CACHE_DATABASE, [("SET", f"page{number}", value)])
            if replies.failure:
                self.report("unavailable", "eviction SET", replies.failure)


class ColdCaches(Part):
    """No data is cached, and disk reads are slow."""

    name = "cold-caches"

    def configure(self, options):
        return replace(options, read_s=SLOW_READ_S)


class SkewedClocks(Part):
    """The wall clocks differ."""

    name = "skewed-clocks"
    skew_ms = OneOf(50, 500)

    def configure(self, options):
        return replace(options, clocks_ms=self.skew_ms)


class QuietNodes(Part):
    """Rare heartbeats and short-lived tombstones make minutes of several clusters cheap."""

    name = "quiet-nodes"
    node_settings = {"heartbeat_interval_s": 1.0, "gossip_interval_s": 2.0}
    cluster_settings = OneOf({"stragglers_s_max": 1.0}, {"stragglers_s_max": 2.0})

    def configure(self, options):
        return replace(super().configure(options), weather=LatencyProfile(spike_share=0))


CONFIGURATIONS = (
    SharedMachines,
    MixedReplicaCounts,
    SlowLinks,
    UnevenLinks,
    SmallDisks,
    Eviction,
    ColdCaches,
    SkewedClocks,
    Regions,
)
