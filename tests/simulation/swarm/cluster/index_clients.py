"""Clients that write index entries, and query terms and prefixes, all with strict majorities.

They have keys of their own. Each query is held against what they did, and in the end against the
replicas:

    unfound    a query lists every key that matches throughout it
    outdated   it lists no key under a term that was replaced or deleted before it began
    disorder   its results are in order, each once, also across pages that other nodes answer
    unindexed  in the end every copy has its entries, and queries find what the copies hold
"""

import asyncio
import math
import random
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import partial

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import EPOCH_MS, World
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.expiry.expiry_times import values_with_expiry
from dynamo.core.ids import Bucket, encode_key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.queries.query import prefix_query, term_query
from dynamo.core.queries.rows import decode_row_term, key_name_in_row
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import key_of
from tests.simulation.support.calm import request_with_retries
from tests.simulation.support.checks import Violation
from tests.simulation.support.copies import copies_by_node, only_copy_is_damaged

TIMEOUT_S = 3.0
PREFIX = "i:"
LONG = "x" * 500  # is cut on the disk
TERMS = {"n_int": (-300, -1, 0, 9, 10), "t_bin": ("a", "ab", f"{LONG}1", f"{LONG}2", "z")}
STRICT = {"r": "quorum", "w": "quorum", "pr": 0, "notfound_ok": True, "sloppy_quorum": False}
FAILURES = (DynamoError, ProcessDied, TimeoutError)


def draw_keys(seed: int, bucket_type: str) -> list[str]:
    """The keys of a world's seekers; none in half of the worlds."""
    if random.Random(f"{seed}/seekers").random() < 0.5:
        return []
    return [f"{bucket_type}/{PREFIX}{name}" for name in (*"abcd", f"{LONG}a", f"{LONG}b")]


@dataclass(slots=True, kw_only=True)
class _Change:
    """A put or delete that may have taken effect.

    Attributes:
        entries: index fields and terms. The key's name is included as the term of the field "".
        saw: the values covered by its context, which came from a read that began at `read_s`.
        acknowledged_s: when the client received the acknowledgement; infinite if it never did.
    """

    value: str
    entries: frozenset
    expires: bool
    saw: frozenset[str] = frozenset()
    read_s: float = -math.inf
    acknowledged_s: float = math.inf


class Seekers:
    """All these clients of a world."""

    def __init__(self, world: World, keys, *, quorums_meet: bool) -> None:
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []
        self._world = world
        self._keys = keys
        self._directions = world.rng("seeker/directions")
        self._quorums_meet = quorums_meet
        self._changes: dict[str, list[_Change]] = defaultdict(list)

    async def run(self, until_s: float) -> None:
        """Let two write and one query until then."""
        steps = (self._write, self._write, self._seek) if self._keys else ()
        await asyncio.gather(*(self._repeat(step, n, until_s) for n, step in enumerate(steps)))

    async def _repeat(self, step, number, until_s):
        rng = self._world.rng(f"seeker/{number}")
        while self._world.loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(3.0))
            try:
                await step(rng)
            except FAILURES as error:
                self._world.trace.note_readable_event(f"seeker {number}: {error!r:.200}")
                self.counts["seekers failed"] += 1

    async def _ask(self, rng, request, call=World.ask):
        serving = [name for name in self._world.names if self._world.machines[name].is_serving]
        if not serving:
            raise TimeoutError
        return await asyncio.wait_for(
            call(self._world, rng.choice(serving), request), TIMEOUT_S + 1
        )

    async def _write(self, rng):
        name, now_s = rng.choice(self._keys), self._world.loop.time
        key, deletes, context = key_of(name), rng.random() < 0.25, None
        terms = {(f, t) for f in TERMS for t in rng.sample(TERMS[f], rng.randint(0, 2))}
        change = _Change(
            value=f"s{len(self._changes[name])}.{rng.getrandbits(32)}",
            entries=frozenset(() if deletes else {*terms, ("", key.key.decode())}),
            expires=rng.random() < 0.15,
        )
        asked = RequestOptions(**STRICT, ttl_s=0.05 * change.expires)
        if deletes or rng.random() < 0.85:
            change.read_s = now_s()
            view = await self._ask(
                rng, lambda api: api.objects.get(key, asked, RequestScope(TIMEOUT_S))
            )
            change.saw = frozenset(
                value.body.decode() for _, value in values_with_expiry(view.state)
            )
            if not (context := view.state.context()) and deletes:
                return

        def write(api):
            if deletes:
                return api.objects.delete(key, context, asked, RequestScope(TIMEOUT_S))
            indexes = tuple(sorted((field, str(term)) for field, term in terms))
            value = Value(body=change.value.encode(), indexes=indexes, modified_at_ms=api.wall_ms())
            return api.objects.put(key, value, context, asked, RequestScope(TIMEOUT_S))

        self._changes[name].append(change)
        what = f"{change.value} of {name:.20} over {sorted(change.saw)}: {_short(change.entries)}"
        self._world.trace.note_readable_event(what)
        done = await self._ask(rng, write)
        if not deletes or done.was_there:
            change.acknowledged_s = now_s()
            self._world.trace.note_readable_event(f"{change.value} is acknowledged")

    async def _query(self, rng, field, first, last):
        """Terms and keys in ascending order, asked for in pages and in either direction."""
        bucket = Bucket(*key_of(self._keys[0])[:2])
        query = prefix_query(bucket, PREFIX.encode())
        if field:
            query = term_query(bucket, field.encode(), str(first).encode(), str(last).encode())
        rows, wanted, rest = [], rng.choice([None, None, 1, 3]), query
        if self._directions.random() < 0.5:
            query = rest = query._replace(reverse=True)

        async def page(node):
            properties = node.properties.properties_of(bucket)
            quorum = properties.read_quorum(RequestOptions(**STRICT))
            pages = node.key_lister.find_rows(
                rest, quorum, properties.conflicts, timeout_s=TIMEOUT_S, max_rows=wanted
            )
            return [row async for some in pages for row in some]

        while True:
            rows += (some := await self._ask(rng, page, World.call))
            if len(some) != wanted:
                break
            rest = query.resume_after(query.continuation(some[-1]))
        kind = int if field.endswith("_int") else bytes.decode
        return [
            (kind(decode_row_term(query.field, r)), key_name_in_row(query.field, r).decode())
            for r in (reversed(rows) if query.reverse else rows)
        ]

    async def _seek(self, rng):
        field = rng.choice([*TERMS, ""])
        first, last = sorted(rng.choices(TERMS[field], k=2)) if field else ("", "~")
        began_s = self._world.loop.time()
        found = await self._query(rng, field, first, last)
        self.counts["queries"] += 1
        what = f"a query of {field or 'keys'} from {began_s:.3f} s found {_short(found)}"
        self._world.trace.note_readable_event(what)
        if found != sorted(set(found)) or not all(first <= term <= last for term, _ in found):
            self._violated("disorder", "*", what)
        for name in self._keys if self._quorums_meet else ():
            listed = {term for term, key in found if key == key_of(name).key.decode()}
            sure, possible = (
                {t for one in some for f, t in one.entries if f == field and first <= t <= last}
                for some in self._values(name, began_s)
            )
            if sure - listed:
                self._violated("unfound", name, f"{what}, but not {_short(sure - listed)}")
            if listed - possible:
                self._violated("outdated", name, f"{what}, with {_short(listed - possible)}")

    def _values(self, name, since_s):
        """The values that a key has shown since then for sure, and those that it may have."""
        changes = self._changes[name]
        done = [one for one in changes if one.acknowledged_s < since_s]
        gone = frozenset().union(*(one.saw for one in done))

        def stays(one):
            if name.startswith("siblings/"):
                return not any(one.value in other.saw for other in changes)
            return all(
                other is one or other.value in one.saw or other.acknowledged_s < one.read_s
                for other in changes
            )

        sure = [one for one in done if not one.expires and stays(one)]
        return sure, [one for one in changes if one.value not in gone]

    def _violated(self, rule, key, text):
        self.violations.append(Violation(rule=rule, key=key[:40], text=text))

    async def broken_rules(self) -> list[Violation]:
        """Those about the end, when all replicas are equal."""
        world, rng = self._world, self._world.rng("seeker/end")
        sure, possible, damaged = set(), set(), set()
        for name in self._keys:
            key, past_ms = key_of(name), EPOCH_MS + 1000 * (world.loop.time() - 10)
            properties = next(world.running_nodes()).properties.properties_of(key[:2])
            if only_copy_is_damaged(world, key, properties.n_val):
                damaged.add(key.key.decode())
                continue
            entries = {one.value: one.entries for one in self._changes[name]}
            for node, (copy, _) in copies_by_node(world, key).items():
                stores, encoded = world.node(node).stores, encode_key(key)
                if copy and not stores.terms.is_up_to_date(
                    stores.objects.storage_key(encoded), encoded, copy
                ):
                    self._violated("unindexed", name, f"{node} has wrong entries")
                for _, value in visible_values(decode_siblings(copy or b""), properties.conflicts):
                    if value.is_alive(past_ms):
                        rows = {
                            (*entry, key.key.decode()) for entry in entries[value.body.decode()]
                        }
                        (sure if value.expires_at_ms is None else possible).update(rows)
        for field, terms in ({**TERMS, "": ("", "~")} if self._keys else {}).items():
            query = partial(self._query, rng, field, terms[0], terms[-1])
            if (listed := await request_with_retries(world, "a query", query)) is None:
                if not damaged:  # or it may have to read a key whose node fails such reads
                    self._violated("unindexed", "*", "in the calm, queries fail")
                continue
            found = {(field, term, key) for term, key in listed if key not in damaged}
            if wrong := (found ^ {row for row in sure if row[0] == field}) - (possible - sure):
                self._violated(
                    "unindexed", "*", f"a query and the copies differ in {_short(wrong)}"
                )
        return self.violations


def _short(things) -> str:
    return str(sorted(map(str, things))).replace(LONG, "...")
