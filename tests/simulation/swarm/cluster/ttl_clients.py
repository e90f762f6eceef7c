"""Clients that write with TTLs, touch, and carry a session token from node to node.

They have keys of their own, and these rules, none of which depends on a clock being right:

    session        a read shows nothing that its client knows to be replaced, and has the client's
                   last write unless another one may have replaced that
    resurrected    in the end no value is held that an acknowledged write or delete covered
    lost           an acknowledged value with a long TTL stays, unless a write may have replaced it
    immortal       a value with a short TTL expires, unless a touch may have prolonged it
"""

import asyncio
import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import reduce

from msgspec.structs import replace

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import EPOCH_MS, World
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.encoding.session_tokens import NEW
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import key_of
from tests.simulation.support.checks import Violation
from tests.simulation.support.copies import copies_by_node

LONG_S = 1e6
TIMEOUT_S = 3.0
STEPS = ("get",) * 5 + ("put",) * 3 + ("touch", "delete")


@dataclass(frozen=True, slots=True, kw_only=True)
class Visits:
    """What these clients do.

    Attributes:
        keys: names; those without a type have the default policy, those of the type `siblings`
            keep siblings, and the others show the newest value.
        quorums: one is drawn for each request.
        ttls_s: one is drawn for each write and touch; 0 for none.
    """

    clients: int = 0
    keys: Sequence[str] = ()
    pause_s: float = 0.5
    quorums: Sequence[RequestOptions] = ()
    ttls_s: Sequence[float] = (0, LONG_S, 0.05, 2)
    with_token: bool = True


@dataclass(slots=True, kw_only=True)
class _Change:
    """A put, touch or delete that may have happened.

    Attributes:
        saw: the values that its context covers; None if it takes what the node finds.
        is_safe: acknowledged, by enough machines for the losses of this world.
    """

    step: str
    value: str
    saw: frozenset[str] | None
    is_short: bool
    began_s: float
    ended_s: float = math.inf
    is_safe: bool = False


@dataclass(slots=True)
class _Known:
    """What one client knows of one key."""

    context: Context | None = None
    values: frozenset[str] = frozenset()
    gone: set[str] = field(default_factory=set)
    own: _Change | None = None


class Visitors:
    """All these clients of a world.

    Attributes:
        counts: of the steps that were answered and that failed.
        violations: of the rule `session`.
    """

    def __init__(self, world: World, visits: Visits, *, copies_may_go: bool = False) -> None:
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []
        self._world = world
        self._visits = visits
        self._copies_may_go = copies_may_go
        self._changes: dict[str, list[_Change]] = defaultdict(list)

    async def run(self, until_s: float) -> None:
        """Let all clients work until then."""
        await asyncio.gather(*(self._visit(f"v{n}", until_s) for n in range(self._visits.clients)))

    async def _visit(self, name: str, until_s: float) -> None:
        world, visits, rng = self._world, self._visits, self._world.rng(f"visitor/{name}")
        token, known, number = NEW, defaultdict(_Known), 0
        while world.loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(1.0) * visits.pause_s)
            node, key, step = rng.choice(world.names), rng.choice(visits.keys), rng.choice(STEPS)
            if not world.machines[node].is_serving:
                continue
            number += 1
            mine, ttl_s = known[key], rng.choice(visits.ttls_s)
            context = mine.context if rng.random() < 0.6 else None
            blind = None if step == "delete" else frozenset()
            change = _Change(
                step=step,
                value=f"{name}.{number}",
                saw=blind if context is None else mine.values,
                is_short=0 < ttl_s < LONG_S,
                began_s=world.loop.time(),
            )
            asked = replace(rng.choice(visits.quorums), ttl_s=ttl_s)
            token = await self._step(node, key, change, context, asked, token, mine)

    async def _step(self, node, key, change, context, asked, token, mine) -> str:
        """Make one request. Returns the next token."""

        async def request(api):
            objects, step = api.objects, change.step
            session = objects.decode_session_token(token) if self._visits.with_token else None
            how = (asked, RequestScope(TIMEOUT_S, session=session))
            if step == "put":
                value = Value(body=change.value.encode(), modified_at_ms=api.wall_ms())
                result = await objects.put(key_of(key), value, context, *how)
            elif step == "delete":
                result = await objects.delete(key_of(key), context, *how)
            else:
                result = await getattr(objects, step)(key_of(key), *how)
            return result, session.to_token() if session else token

        world, what = self._world, f"{change.step} {change.value} of {key} at {node}"
        self._changes[key] += [change] * (change.step != "get")
        try:
            result, token = await asyncio.wait_for(world.ask(node, request), TIMEOUT_S + 1)
        except (DynamoError, ProcessDied, TimeoutError) as error:
            world.trace.note_readable_event(f"{what}: {error!r}")
            self.counts["visits failed"] += 1
            return token
        self.counts[f"visits {change.step}"] += 1
        change.ended_s = world.loop.time()
        change.is_safe = not self._copies_may_go or asked.w >= 2
        if change.step == "get":
            world.trace.note_readable_event(f"{what}: {sorted(_bodies(result.state))}")
            self._read(key, mine, result)
        elif change.step != "touch":
            world.trace.note_readable_event(
                f"{what} over {change.saw and sorted(change.saw)}, ttl {asked.ttl_s}"
            )
            if change.is_safe:  # a token promises nothing for a write whose only disk is lost
                mine.gone |= change.saw or set()
                if change.step == "put" and _is_overwrite(key, context):
                    mine.gone |= mine.values | ({mine.own.value} if mine.own else set())
            mine.own = change if change.step == "put" else None
        return token

    def _read(self, key: str, mine: _Known, view) -> None:
        values = _bodies(view.state)
        stale = {value.body.decode() for _, value in view.values} & mine.gone
        own = mine.own
        if own and own.is_safe and own.value not in values and self._must_stay(key, own):
            stale.add(f"not {own.value}")
        if stale:
            self.violations.append(Violation(rule="session", key=key, text=f"{sorted(stale)}"))
        # With a token, a read shows all that the one before did, unless only a lost disk had that.
        is_kept = not self._copies_may_go or all(one.is_safe for one in self._changes[key])
        if self._visits.with_token and is_kept:
            mine.gone |= {one.value for one in self._lasting(key)} & mine.values - values
        mine.context, mine.values = view.state.context(), values

    # -- judging -----------------------------------------------------------------------------------

    def _after(self, key: str, write: _Change) -> list[_Change]:
        """The other changes that had not ended when a write began."""
        return [c for c in self._changes[key] if c is not write and c.ended_s > write.began_s]

    def _is_touched(self, key: str, write: _Change, *, short: bool) -> bool:
        return any(c.step == "touch" and c.is_short is short for c in self._after(key, write))

    def _is_lasting(self, key: str, write: _Change) -> bool:
        return not write.is_short and not self._is_touched(key, write, short=True)

    def _lasting(self, key: str) -> list[_Change]:
        return [c for c in self._changes[key] if c.step == "put" and self._is_lasting(key, c)]

    def _must_stay(self, key: str, write: _Change) -> bool:
        return self._is_lasting(key, write) and not any(
            not _keeps_siblings(key) or other.saw is None or write.value in other.saw
            for other in self._after(key, write)
            if other.step != "touch"
        )

    def broken_rules(self) -> list[Violation]:
        """Those about what the replicas hold in the end."""
        broken = []
        soon_ms = EPOCH_MS + 1000 * (self._world.loop.time() + LONG_S / 2)
        for key, changes in self._changes.items():
            copies = [decode_siblings(copy) for copy in self._copies(key)]
            state = reduce(Siblings.merge, copies, EMPTY)
            values = {value.body.decode(): value for _, value in values_with_expiry(state)}
            for one in changes:
                found = {
                    "resurrected": one.is_safe
                    and one.step != "touch"
                    and not values.keys().isdisjoint(one.saw or ()),
                    "lost": one.is_safe
                    and one.step == "put"
                    and self._must_stay(key, one)
                    and not (one.value in values and values[one.value].is_alive(soon_ms)),
                    "immortal": one.is_short
                    and one.value in values
                    and values[one.value].is_alive(soon_ms)
                    and not self._is_touched(key, one, short=False),
                }
                text = f"{one}, and the replicas hold {sorted(values)}"
                broken += [
                    Violation(rule=rule, key=key, text=text) for rule in found if found[rule]
                ]
        return broken

    def dead(self, by_ms: int) -> list[str]:
        """The keys that were dead at this time and are not collected yet."""
        return [key for key in self._changes if any(is_dead(c, by_ms) for c in self._copies(key))]

    def _copies(self, key: str) -> list[bytes]:
        return [copy for copy, _ in copies_by_node(self._world, key_of(key)).values() if copy]


def _keeps_siblings(key: str) -> bool:
    return key.startswith("siblings/")


def _is_overwrite(key: str, context: Context | None) -> bool:
    """Whether a put replaces all that its client has read or written, whatever its context."""
    has_default_policy = "/" not in key
    return context is None if has_default_policy else not _keeps_siblings(key)


def _bodies(state: Siblings) -> frozenset[str]:
    """All values of a state, also hidden and expired ones."""
    return frozenset(
        value.body.decode() for _, value in values_with_expiry(state) if not value.deleted
    )
