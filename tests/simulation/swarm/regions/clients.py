"""Clients in all regions, and the judge of what the manual promises them."""

import asyncio
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from chaos.simulation.process import ProcessDied
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Add, AddInteger, Remove, SetText
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Key
from dynamo.errors import BadRequest, DynamoError
from tests.simulation.regions.globe import cart, redis

COUNTER, SET = redis("counter"), redis("set")

MARKER = "private"
"""In every name and value that must stay in its region."""

RESIDENT = (
    Key(b"private-type", b"b", b"private-key"),
    Key(b"default", b"private-bucket", b"private-key"),
    Key(b"redis", b"01", b"private-key"),  # its prefix is not that of the shared bucket 0
)

KEYS_IN_USE_S = 8.0
"""Keys go out of use, so that they are collected and nothing overwrites a value that came back."""

LOCAL_S_MAX = 0.075
"""The limit for one request, which is less than a round trip between regions."""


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


class Clients:
    """Runs one client at a time in each region. The clients share contexts and tokens.

    Attributes:
        sure_until_s: for each lost region, the time before which all writes had been replicated,
            according to its reported lag.
        broken: the guarantees that were violated.
    """

    def __init__(self, globe, rng, *, claims: str, must_succeed: bool):
        self.sure_until_s: dict[str, float] = {}
        self.broken: list[str] = []
        self.seen = Counter()
        self._globe, self._rng, self._now_s = globe, rng, globe.loop.time
        self._claims, self._must_succeed = claims, must_succeed
        self._deeds = defaultdict(Deeds)
        self._keys, self._reads = set(), {}
        self._may_last, self._may_be_replaced = set(), set()
        self._increments_tried = self._texts = 0
        self._winners = defaultdict(list)
        self._tokens, self._singles = [], []
        self._read_ended_s = {}

    async def run(self, region, until_s):
        rng, world = self._rng, self._globe.worlds[region]
        kinds = (self._write, self._single) * 3 + (
            self._increment,
            self._member,
            self._claim,
            self._resident,
        )
        while self._now_s() < until_s:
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
                self.seen[f"requests{request.__name__.replace('_', ' ')}"] += 1
                failure = None
            except (DynamoError, ProcessDied) as error:
                self.seen["requests failed"] += 1
                failure = repr(error)
            read_ended_s = self._read_ended_s.pop(at, began_s)
            slowest_s = max(read_ended_s - began_s, self._now_s() - read_ended_s)
            if is_filled and request != self._with_token:
                world.service.note(request.__name__.lstrip("_"), at, began_s, failure)
                failure = failure or (slowest_s > LOCAL_S_MAX and f"it took {slowest_s:.3f} s")
                if failure and self._must_succeed:
                    self.broken.append(f"the link hinders {request.__name__} at {at}: {failure}")

    async def _time_separately(self, at, read):
        """Await the read that precedes a write, so that each has its own time limit."""
        result = await read
        self._read_ended_s[at] = self._now_s()
        return result

    def _text(self):
        self._texts += 1
        return f"t{self._texts}"

    def _key(self, kind, among):
        return f"{kind}{int(self._now_s() / KEYS_IN_USE_S) + self._rng.randrange(among)}"

    async def _write(self, at, deeds):
        """A put, delete or touch: blind, with a fresh context, or an older one from any region."""
        globe, rng, key = self._globe, self._rng, cart(self._key("k", 3))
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
        text = self._singles.pop(self._rng.randrange(len(self._singles)))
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
        is_removal = self._rng.random() < 0.4
        if is_removal and (members := await self._time_separately(at, self._members(at))):
            self._may_be_replaced.add(text := self._rng.choice(sorted(members)))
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
            if self._claims in ("each", region):
                raise
            return
        if result.number:
            self._winners[key, region if self._claims == "each" else ""].append(at)

    async def _resident(self, at, _deeds):
        key, session = self._rng.choice(RESIDENT), SessionState()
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
        if shown != {text} and not {region, at.rstrip("0123456789")} & self.sure_until_s.keys():
            self.broken.append(f"{at} shows {shown} for the token of {text}")

    async def judge(self, region):
        """What was done in a lost region within its lag may count or not. All else must."""
        globe, at = self._globe, self._globe.worlds[region].names[0]
        shown = await self._members(at)
        for key in sorted(self._keys):
            shown |= await globe.shown(at, key)
        written, replaced, increments = set(), set(), 0
        for name, deeds in self._deeds.items():
            until_s = self.sure_until_s.get(name, self._now_s())
            written |= {text for text, at_s in deeds.written.items() if at_s < until_s}
            replaced |= {text for text, at_s in deeds.replaced.items() if at_s < until_s}
            increments += sum(at_s < until_s for at_s in deeds.increments)
        if back := (shown & replaced) | (shown - self._may_last):
            self.broken.append(f"came back in {region}: {sorted(back)}")
        if lost := written - self._may_be_replaced - shown:
            self.broken.append(f"lost in {region}: {sorted(lost)}")
        if not increments <= (count := await globe.number(at, COUNTER)) <= self._increments_tried:
            self.broken.append(
                f"{region} counts {count}, of {increments} to {self._increments_tried}"
            )
        self.broken += [f"{all_} have won {key}" for key, all_ in self._winners.items() if all_[1:]]
