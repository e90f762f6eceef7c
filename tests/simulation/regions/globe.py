"""Several clusters on one network, linked as regions. The nodes of `eu` are eu1, eu2, ..."""

import asyncio
from collections.abc import Iterable
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from itertools import permutations, product

from chaos.simulation.links import BandwidthLimit, Cut, LatencyProfile
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.datatypes.operations import Update
from dynamo.core.ids import Key, encode_key
from dynamo.core.regions.changes import CardRequest, RegionStateChange, ShareRequest, WaitRequest
from dynamo.core.values import Value
from dynamo.features.regions.node.admin.region_commands import RegionCommands
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.regions import RegionReplication
from dynamo.node.requests.scope import RequestScope
from dynamo.rpc.region_wire import PlainRegionWire
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.support.service import JudgedWorld

LINK_PORT = 9099
TIMEOUT_S = 5.0
CARTS = "carts"
TYPES = {CARTS: {"allow_mult": True}, "private-type": {"allow_mult": True}}


def options_of(stragglers_s_max=1.0, *, nodes=3, weather=None, **settings):
    """Few partitions and rare heartbeats, so that minutes of several clusters are cheap."""
    options = WorldOptions(
        nodes=nodes,
        prefix="eu",
        partitions=8,
        weather=weather or LatencyProfile(spike_share=0),
        cluster=ClusterConfig(bucket_types=TYPES, stragglers_s_max=stragglers_s_max),
    )
    settings = {"heartbeat_interval_s": 1.0, "gossip_interval_s": 2.0, **settings}
    return replace(options, settings=replace(options.settings, link_port=LINK_PORT, **settings))


def cart(name):
    return Key(CARTS.encode(), b"b", name.encode())


def redis(name):
    return Key(b"redis", b"0", name.encode())


class Tap(PlainRegionWire):
    """A proxy before a node: records all that comes from other regions, and may hold it back."""

    def __init__(self, wire, globe):
        super().__init__(wire)
        self._globe = globe

    def _tapped(self, factory):
        def make():
            protocol, stream = factory(), bytearray()

            def in_turn(handle):
                def passed(event):
                    held = self._globe.held.get(protocol.address.rpartition(":")[0])
                    if held is None:
                        handle(event)
                    else:
                        held.append(partial(copy_context().run, handle, event))

                return passed

            receive = in_turn(protocol.data_received)
            protocol.data_received = lambda data: (stream.extend(data), receive(data))
            protocol.connection_lost = in_turn(protocol.connection_lost)
            self._globe.streams.append(stream)
            return protocol

        return make

    async def dial(self, address, factory):
        await super().dial(address, self._tapped(factory))

    async def listen(self, address, factory):
        return await super().listen(address, self._tapped(factory))


class Globe:
    """The regions, their operators, and the links between them.

    Attributes:
        worlds: by the name of their region.
        streams: all bytes that have crossed a link.
        held: by machine, what it has sent to other regions and a proxy holds back.
    """

    def __init__(self, first: World, seed: int, delay_s: float = 0.04):
        self.worlds: dict[str, World] = {}
        self.held: dict[str, list] = {}
        self.streams: list[bytearray] = []
        self.network, self.loop, self.trace = first.network, first.loop, first.trace
        self.cards = {}
        self._first, self._seed, self._delay_s = first, seed, delay_s

    async def found(self, name, start=World.start_all, **options):
        """Start a cluster with `start`, and name it as a region."""
        first = self._first
        world = first
        if name != first.options.prefix:
            world = JudgedWorld(
                self.loop, self._seed, replace(first.options, prefix=name, **options), first
            )
        world.region_wire = lambda wire: Tap(wire, self)
        self.worlds[name] = world
        self.spread()
        await start(world)
        await self.adopt(**{name: world})

    async def adopt(self, **worlds):
        """Name running clusters as regions."""
        self.worlds.update(worlds)
        for name in worlds:
            request = CardRequest(name=name)
            self.cards[name] = await self.operate(
                name, lambda it, request=request: it.make_region_card(request)
            )

    def spread(self):
        """Put the delay between the machines of different regions."""
        for one, other in permutations(self.worlds, 2):
            for source, target in self._pairs(one, other):
                self.network.link(source, target).base_s = self._delay_s

    async def link(self, *names):
        """Found those of these regions that are new, and let all add each other."""
        await asyncio.gather(*(self.found(name) for name in names if name not in self.worlds))
        for one, other in permutations(names, 2):
            await self.operate(one, lambda it, card=self.cards[other]: it.add_region(card))

    async def share(self, *among, at=None, bucket_type=CARTS, bucket="", **options):
        """Share in these regions, and wait until they serve; or only run the command `at` some."""
        if bucket_type == "redis":
            options.setdefault("deletes", "lose")
        asked = ShareRequest(bucket_type=bucket_type, bucket=bucket, among=[*among], **options)
        for name in at or among:
            await self.operate(name, lambda it: it.share(asked))
        if not at:
            await self.serving(*among)

    async def serving(self, *names, within_s=60):
        nodes = [node for name in names for node in self.worlds[name].running_nodes()]
        await until(
            lambda: (
                not any(node.view.regions.region_config.not_yet_served_prefixes for node in nodes)
            ),
            within_s=within_s,
            every_s=0.1,
        )

    async def operate(self, name, command):
        """Run an operator's command at the first node of a region that serves."""
        world = self.worlds[name]
        at = next(
            (one.name for one in world.machines.values() if one.is_serving and not one.is_paused),
            None,
        )
        return await world.ask(
            at or world.names[0], lambda api: command(api.installed[RegionCommands])
        )

    async def turn(self, name, other, state):
        await self.operate(
            name, lambda it: it.set_region_state(RegionStateChange(region=other, state=state))
        )

    async def wait(self, name, other, timeout_s=60):
        await self.operate(
            name, lambda it: it.wait_for_region(WaitRequest(region=other, timeout_s=timeout_s))
        )

    async def status(self, name):
        return await self.operate(name, lambda it: it.status())

    # -- links -------------------------------------------------------------------------------------

    def _pairs(self, one, other):
        return product(self.worlds[one].machines, self.worlds[other].machines)

    def cut(self, one, other, mode=Cut.DROP, *, both_ways=True):
        self.trace.note_readable_event(
            f"{one} to {other} is cut: {mode.value}, both ways: {both_ways}"
        )
        for source, target in self._pairs(one, other):
            self.network.cut(source, target, mode)
            if both_ways:
                self.network.cut(target, source, mode)

    def narrow(self, one, other, bytes_per_s):
        """Let all that one region sends to another share a line of this rate."""
        bottleneck = BandwidthLimit(self.loop, bytes_per_s)
        for source, target in self._pairs(one, other):
            self.network.link(source, target).bottleneck = bottleneck

    def release(self, machine):
        """Deliver what was held back, even if its sender has given the connection up."""
        for deliver in self.held.pop(machine, ()):
            deliver()

    def heal(self, one, other):
        self.trace.note_readable_event(f"{one} and {other} are healed")
        for source, target in self._pairs(one, other):
            self.network.heal(source, target)
            self.network.heal(target, source)

    # -- clients, at a machine such as "eu1" -------------------------------------------------------

    def world_of(self, machine):
        return self.worlds[machine.rstrip("0123456789")]

    async def put(self, at, key, text, context=None, *, ttl_s=None, session=None):
        value, asked = Value(body=text.encode()), RequestOptions(ttl_s=ttl_s, as_object=True)
        await self.world_of(at).ask(
            at,
            lambda api: api.objects.put(
                key, value, context, asked, RequestScope(TIMEOUT_S, session=session)
            ),
        )

    async def read(self, at, key, session=None):
        """The texts that a client is shown, and its context."""
        view = await self.world_of(at).ask(
            at,
            lambda api: api.objects.get(key, NO_OPTIONS, RequestScope(TIMEOUT_S, session=session)),
        )
        texts = {value.body.decode() for _, value in view.values if value.is_alive(view.now_ms)}
        return texts, view.state.context()

    async def shown(self, at, key, session=None):
        return (await self.read(at, key, session))[0]

    async def delete(self, at, key, context=None):
        await self.world_of(at).ask(
            at, lambda api: api.objects.delete(key, context, NO_OPTIONS, RequestScope(TIMEOUT_S))
        )

    async def touch(self, at, key, ttl_s):
        asked = RequestOptions(ttl_s=ttl_s)
        return await self.world_of(at).ask(
            at, lambda api: api.objects.touch(key, asked, RequestScope(TIMEOUT_S))
        )

    async def update(self, at, key, *operations):
        results = await self.world_of(at).ask(
            at, lambda api: api.datatypes.update(key, Update(operations), NO_OPTIONS, TIMEOUT_S)
        )
        return results[0]

    async def content(self, at, key):
        found = await self.world_of(at).ask(
            at, lambda api: api.datatypes.read(key, NO_OPTIONS, RequestScope(TIMEOUT_S))
        )
        return found.content

    async def number(self, at, key):
        content = await self.content(at, key)
        return 0 if content is None else content.root.number

    # -- disks -------------------------------------------------------------------------------------

    def holders(self, key, names: Iterable[str] = ()):
        """The running nodes with a copy of a key."""
        nodes = (
            node for name in names or self.worlds for node in self.worlds[name].running_nodes()
        )
        return [node.view.me for node in nodes if node.stores.objects.get(encode_key(key))]

    async def collected(self, key, *names, within_s=60):
        await until(lambda: not self.holders(key, names), within_s=within_s, every_s=0.1)


def on_globe(story, options=None, *, seed=0, excused=()):
    """Run a story, which gets a globe without regions."""
    return in_world(
        seed, options or options_of(), lambda world: story(Globe(world, seed)), excused=excused
    )


def link_of(globe, machine) -> RegionLink:
    return globe.world_of(machine).node(machine).installed[RegionReplication]._link
