"""Clients in all regions, and the guarantees that the manual gives them.

hindered     Unless a fault or an operation affects a cluster, no request fails or waits for a link.
token        A read with a session token shows its write in any region.
lost         An acknowledged value, member or increment reaches every region, and stays.
resurrected  A replaced or expired one does not return.
winners      A claim has one winner, or one in each region.
converged    All regions come to store the same states, and collect their dead keys.
resident     No name or value of a bucket that is not shared crosses a link.
channels     See `channels.py`.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field, replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, AddInteger, Remove, SetText
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.errors import BadRequest, DynamoError
from dynamo.storage.tree_index import state_digest
from tests.simulation.regions.globe import CARTS, TYPES, cart, redis
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.regions.channels import MARKER, ChannelClients

COUNTER, SET = redis("counter"), redis("set")

RESIDENT = (
    Key(b"private-type", b"b", b"private-key"),
    Key(b"default", b"private-bucket", b"private-key"),
    Key(b"redis", b"01", b"private-key"),  # its prefix is not that of the shared bucket 0
)

KEYS_IN_USE_S = 8.0
"""Keys go out of use, so that they are collected and nothing overwrites a value that came back."""

LOCAL_S_MAX = 0.075
"""The limit for one request, which is less than a round trip between regions."""

LINK_PARTS = {"region-outage", "partial-region-outage", "pause-replication"}
CONVERGED_S_MAX = 150.0


@dataclass
class Deeds:
    """What was done in one region. Each value and member has a text of its own.

    Attributes:
        written: lasting texts that were acknowledged, with the time.
        replaced: texts whose removal was acknowledged, with the time.
        increments: the times of those that were acknowledged.
    """

    written: dict[str, float] = field(default_factory=dict)
    replaced: dict[str, float] = field(default_factory=dict)
    increments: list[float] = field(default_factory=list)


class RegionClients(Workload):
    """Runs one client at a time in each region. The clients share contexts and tokens."""

    name = "region-clients"
    lead_s = OneOf(0.5, 2.0)
    aftermath_s = OneOf(0.5, 2.0, 6.0)
    claims = OneOf("eu", "us", "each", "each")
    node_settings = OneOf({"link_queue_keys_max": 4}, {})

    def __init__(self, site):
        super().__init__(site)
        if self.claims == "us" and "lose-region" in site.plan.names:
            self.claims = "eu"
        self.shares = {
            Bucket(CARTS.encode(), b""): {},
            Bucket(b"redis", b"0"): {"claims": self.claims},
        }
        in_rounds = [part for each in site.plan.rounds for part in each.faults + each.operations]
        self._must_succeed = all(part.name in LINK_PARTS for part in in_rounds)
        self._now_s = site.now_s
        self._deeds = defaultdict(Deeds)
        self._keys = set()
        self._reads = {}
        self._may_last = set()
        self._may_be_replaced = set()
        self._increments_tried = 0
        self._winners = defaultdict(list)
        self._tokens = []
        self._singles = []
        self._read_ended_s = {}
        self._channel_errors = []

    def configure(self, options):
        cluster = replace(options.cluster, bucket_types=TYPES)
        return replace(super().configure(options), cluster=cluster)

    async def set_up(self):
        self._globe = self.site.globe
        self._channels = ChannelClients(self._globe, self._channel_errors)
        await self._channels.prepare()

    async def prepare_round(self):
        await self._globe.serving(*self.site.region_names)

    async def run(self):
        clients = map(self._run_in, self._globe.worlds)
        await asyncio.gather(self._channels.run(self.site.round.has_ended), *clients)

    async def _run_in(self, region):
        rng = self.rng
        world = self._globe.worlds[region]
        kinds = (self._write, self._single) * 3 + (
            self._increment,
            self._member,
            self._claim,
            self._resident,
        )
        while not self.site.round.has_ended.is_set():
            await asyncio.sleep(rng.expovariate(4))
            serving = [
                name for name, one in world.machines.items() if one.is_serving and not one.is_paused
            ]
            if not serving:
                continue
            request = rng.choice((*kinds, self._with_token))
            at, began_s = rng.choice(serving), self._now_s()
            is_filled = not world.node(at).view.regions.region_config.not_yet_served_prefixes
            try:
                await request(at, self._deeds[region])
                self.count(request.__name__.lstrip("_"))
                failure = None
            except (DynamoError, ProcessDied) as error:
                self.count("failed")
                failure = repr(error)
            read_ended_s = self._read_ended_s.pop(at, began_s)
            slowest_s = max(read_ended_s - began_s, self._now_s() - read_ended_s)
            if is_filled and request != self._with_token:
                world.service.note(request.__name__.lstrip("_"), at, began_s, failure)
                failure = failure or (slowest_s > LOCAL_S_MAX and f"it took {slowest_s:.3f} s")
                if failure and self._must_succeed:
                    self.report("hindered", request.__name__, f"at {at}: {failure}")

    async def _time_separately(self, at, read):
        """Await the read that precedes a write, so that each has its own time limit."""
        result = await read
        self._read_ended_s[at] = self._now_s()
        return result

    def _text(self):
        return f"t{self.new_number()}"

    def _key(self, kind, among):
        return f"{kind}{int(self._now_s() / KEYS_IN_USE_S) + self.rng.randrange(among)}"

    async def _write(self, at, deeds):
        """A put, delete or touch: blind, with a fresh context, or an older one from any region."""
        globe, rng, key = self._globe, self.rng, cart(self._key("k", 3))
        self._keys.add(key)
        fresh = await self._time_separately(at, globe.read(at, key))
        texts, context = rng.choice((fresh, fresh, self._reads.get(key, fresh), (set(), None)))
        self._reads[key] = fresh
        self._may_be_replaced |= texts
        if context and rng.random() < 0.5:
            await globe.delete(at, key, context)
        else:
            text, ttl_s = self._text(), rng.choice((None, rng.uniform(1, 6)))
            self._may_last |= set() if ttl_s else {text}
            await globe.put(at, key, text, context, ttl_s=ttl_s)
            deeds.written |= {} if ttl_s else {text: self._now_s()}
        deeds.replaced |= {text: self._now_s() for text in texts - deeds.replaced.keys()}

    async def _single(self, at, deeds):
        """Write a new key, or delete one that any region has written; that leaves a tombstone."""
        if len(self._singles) < 6:
            self._singles.append(text := self._text())
            self._keys.add(cart(text))
            self._may_last.add(text)
            await self._globe.put(at, cart(text), text)
            deeds.written[text] = self._now_s()
            return
        text = self._singles.pop(self.rng.randrange(len(self._singles)))
        shown, context = await self._time_separately(at, self._globe.read(at, cart(text)))
        if shown:
            self._may_be_replaced.add(text)
            await self._globe.delete(at, cart(text), context)
            deeds.replaced[text] = self._now_s()

    async def _increment(self, at, deeds):
        self._increments_tried += 1
        await self._globe.update(at, COUNTER, AddInteger(Kind.COUNTER, 1))
        deeds.increments.append(self._now_s())

    async def _members(self, at):
        content = await self._globe.content(at, SET)
        return {member.decode() for member in content.root.children} if content else set()

    async def _member(self, at, deeds):
        is_removal = self.rng.random() < 0.4
        if is_removal and (members := await self._time_separately(at, self._members(at))):
            self._may_be_replaced.add(text := self.rng.choice(sorted(members)))
            if (await self._globe.update(at, SET, Remove(Kind.SET, (text.encode(),)))).number:
                deeds.replaced.setdefault(text, self._now_s())
        else:
            self._may_last.add(text := self._text())
            await self._globe.update(at, SET, Add(Kind.SET, (text.encode(),)))
            deeds.written[text] = self._now_s()

    async def _claim(self, at, _deeds):
        key, region = redis(self._key("claim", 1)), at.rstrip("0123456789")
        try:
            result = await self._globe.update(at, key, SetText(at.encode(), only_if="missing"))
        except BadRequest:
            if self.claims in ("each", region):
                raise
            return
        if result.number:
            self._winners[key, region if self.claims == "each" else ""].append(at)

    async def _resident(self, at, _deeds):
        key, session = self.rng.choice(RESIDENT), SessionState()
        _, context = await self._time_separately(at, self._globe.read(at, key, session))
        await self._globe.put(at, key, f"{MARKER} value", context, ttl_s=2, session=session)

    async def _with_token(self, at, deeds):
        """Write a new key and keep the token, or read that of the last token."""
        if not self._tokens:
            text, session = self._text(), SessionState()
            self._keys.add(cart(text))
            self._may_last.add(text)
            await self._globe.put(at, cart(text), text, session=session)
            deeds.written[text] = self._now_s()
            self._tokens.append((text, session.to_token(), at.rstrip("0123456789")))
            return
        text, token, region = self._tokens.pop()
        shown = await self._globe.shown(at, cart(text), SessionState.from_token(token))
        if (
            shown != {text}
            and not {region, at.rstrip("0123456789")} & self.site.lost_regions.keys()
        ):
            self.report("token", text, f"{at} shows {shown}")

    async def check(self):
        site = self.site
        await self._globe.serving(*site.region_names)
        with suppress(TimeoutError):
            await until(
                lambda: not _unconverged_keys(site.worlds), within_s=CONVERGED_S_MAX, every_s=1
            )
        for key in _unconverged_keys(site.worlds):
            self.report("converged", key, "the replicas differ, or the key stays dead")
        for region in site.region_names:
            await self._check_values(region)
        for (key, _), winners in self._winners.items():
            if len(winners) > 1:
                self.report("winners", key, f"{winners} have won")
        await self._channels.judge(site.region_names)
        for text in self._channel_errors:
            self.report("channels", "*", text)
        if any(MARKER.encode() in stream for stream in self._globe.streams):
            self.report("resident", "*", "resident data has crossed the link")
        for world in site.worlds:
            site.violations += world.service.broken_rules()

    async def _check_values(self, region):
        """What was done in a lost region within its lag may count or not. All else must."""
        globe, at = self._globe, self._globe.worlds[region].names[0]
        shown = await self._members(at)
        for key in sorted(self._keys):
            shown |= await globe.shown(at, key)
        written, replaced, increments = set(), set(), 0
        for name, deeds in self._deeds.items():
            until_s = self.site.lost_regions.get(name, self._now_s())
            written |= {text for text, at_s in deeds.written.items() if at_s < until_s}
            replaced |= {text for text, at_s in deeds.replaced.items() if at_s < until_s}
            increments += sum(at_s < until_s for at_s in deeds.increments)
        if back := (shown & replaced) | (shown - self._may_last):
            self.report("resurrected", sorted(back), f"in {region}")
        if lost := written - self._may_be_replaced - shown:
            self.report("lost", sorted(lost), f"in {region}")
        if not increments <= (count := await globe.number(at, COUNTER)) <= self._increments_tried:
            tried = self._increments_tried
            self.report("lost", COUNTER, f"{region} counts {count}, of {increments} to {tried}")


def _unconverged_keys(worlds):
    """The shared keys that are dead, are missing from a region, or have several states."""
    digests = defaultdict(set)
    holders = defaultdict(set)
    dead = set()
    for world in worlds:
        for node in world.running_nodes():
            for key, state in _shared_states(node):
                digests[key].add(state_digest(key, state))
                holders[key].add(world)
                if is_dead(state, node.cluster_ms() + 10_000):
                    dead.add(key)
    unequal = {key for key in digests if len(digests[key]) > 1 or len(holders[key]) < len(worlds)}
    return sorted(dead | unequal)


def _shared_states(node):
    for partition in range(node.ring.partitions):
        for prefix in node.view.regions.region_config.prefixes:
            yield from node.stores.objects.keys(partition, prefix, b"", 10_000)[0]
