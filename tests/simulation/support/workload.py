"""Clients of a simulated cluster.

Each client remembers, per key, the values and the context it was last shown, and bases writes and
deletes on it, stale as it may be; or it writes blindly, or reads first. What it saw goes into the
history with the write: that is all the checks judge from.

Clients call `api/`, as a door does. So the properties of a key's bucket say how conflicts are
treated, and give the quorums where a client names none.
"""

import asyncio
import copy
import random
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple, TypeVar

from msgspec import structs

from dynamo.api.api import Api
from dynamo.api.objects import Objects
from dynamo.api.views import ObjectView
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.siblings import Siblings
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from tests.simulation.support.acknowledged import (
    check_copies,
    check_piles,
    primaries_anywhere,
    replaced_by_next,
)
from tests.simulation.support.asking import Seen, key_of, overhearing, seen_in
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.history import Due, History
from tests.simulation.support.process import ProcessDied
from tests.simulation.support.world import World

T = TypeVar("T")

CHANGING = "changing"
"""The bucket type whose way to treat conflicts changes while clients write."""

OVERTIME_S = 1.0
"""What a client waits beyond its request's timeout before it hangs up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mix:
    """What clients do.

    Attributes:
        clients: how many.
        keys: names.
        weights: how often a key is used, relative to the others; empty if all are alike.
        pause_s: mean time between two steps of a client.
        read, blind, update: shares of reads, of writes without a context, and of writes with the
            context at hand; what is left of 1 are writes that read first.
        delete: how many writes out of 1 are deletes.
        write_quorums: one is drawn for each write.
        read_quorums: one is drawn for each read.
        unnamed: how many requests out of 1 name no quorum: that of the key's bucket holds.
        conditional: how many writes out of 1 with a context are made only if it is still current.
        sizes_bytes: a value has at least one of these, drawn for each.
        timeout_s: of a request.
        follows_n_val: quorums are scaled to the `n_val` that the asked node knows.
    """

    clients: int
    keys: Sequence[str]
    pause_s: float
    write_quorums: Sequence[WriteQuorum]
    read_quorums: Sequence[ReadQuorum]
    weights: Sequence[float] = ()
    read: float = 0.3
    blind: float = 0.1
    update: float = 0.3
    delete: float = 0.0
    unnamed: float = 0.0
    conditional: float = 0.0
    sizes_bytes: Sequence[int] = (0,)
    timeout_s: float = 3.0
    follows_n_val: bool = False


class _Terms(NamedTuple):
    """What a client asks for in one request, and what it is promised.

    Attributes:
        conflicts: how they are treated.
        keeps_all: no write replaces what its client did not see.
        read, write: what a read and a write need.
        to_read, to_write, to_delete: the options that ask for this.
    """

    conflicts: Conflicts
    keeps_all: bool
    read: ReadQuorum
    write: WriteQuorum
    to_read: RequestOptions = NO_OPTIONS
    to_write: RequestOptions = NO_OPTIONS
    to_delete: RequestOptions = NO_OPTIONS


class Client:
    """One client."""

    def __init__(self, world: World, name: str, mix: Mix, history: History) -> None:
        self._world = world
        self._name = name
        self._mix = mix
        self._history = history
        self._rng: random.Random = world.rng(f"client/{name}")
        self._conditions = world.rng(f"conditions/{name}")
        self._home = self._rng.choice(world.names)
        self._seen: dict[str, Seen] = {}
        self._writes = 0

    async def run(self, until_s: float) -> None:
        """Do one thing after the other."""
        loop, rng, mix = self._world.loop, self._rng, self._mix
        while loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(1.0) * mix.pause_s)
            if rng.random() < 0.2:
                self._home = rng.choice(self._world.names)
            if self._world.machines[self._home].serving:
                [key] = rng.choices(mix.keys, mix.weights or None)
                await self._step(key, rng.random())

    async def _step(self, key: str, kind: float) -> None:
        mix = self._mix
        if kind < mix.read:
            await self.get(key)
            return
        write = self.delete if self._rng.random() < mix.delete else self.put
        if kind < mix.read + mix.blind:
            await write(key, None)
        elif kind < mix.read + mix.blind + mix.update:
            await write(key, self._seen.get(key))
        elif await self.get(key) and self._world.machines[self._home].serving:
            await write(key, self._seen[key])

    def _terms(self, key: str) -> _Terms:
        """What the next request asks for, of a node that serves."""
        bucket_type, bucket, _ = key_of(key)
        properties = self._world.node(self._home).properties.of(Bucket(bucket_type, bucket))
        assert properties is not None, key
        conflicts = properties.conflicts
        keeps_all = conflicts is Conflicts.SIBLINGS and bucket_type != CHANGING.encode()
        if self._rng.random() < self._mix.unnamed:
            # Of a delete it is promised what any write of the bucket is.
            read, write = properties.read_quorum(), properties.write_quorum()
            return _Terms(conflicts, keeps_all, read, write)
        read = self._rng.choice(self._mix.read_quorums)
        write = self._rng.choice(self._mix.write_quorums)
        if self._mix.follows_n_val:
            n = properties.n_val
            read = replace(read, n=n, r=max(round(read.r * n / read.n), 1))
            write = replace(write, n=n, w=max(round(write.w * n / write.n), 1))
        to_read = RequestOptions(
            n_val=read.n,
            r=read.r,
            pr=read.pr,
            notfound_ok=read.notfound_ok,
            sloppy_quorum=read.sloppy,
        )
        to_write = RequestOptions(
            n_val=write.n, w=write.w, pw=write.pw, dw=write.dw, sloppy_quorum=write.sloppy
        )
        # Both halves of a delete are sloppy, or neither is.
        to_delete = structs.replace(to_write, r=read.r, pr=read.pr, notfound_ok=read.notfound_ok)
        return _Terms(conflicts, keeps_all, read, write, to_read, to_write, to_delete)

    async def get(self, key: str) -> bool:
        """Read; returns whether there was an answer."""
        terms = self._terms(key)
        quorum = terms.read
        node, timeout_s = self._home, self._mix.timeout_s
        due = self._history.due(key, quorum)
        work = self._world.ask(
            node, lambda api: api.objects.get(key_of(key), terms.to_read, timeout_s)
        )
        try:
            state = (await self._patiently(node, work)).state
        except (DynamoError, ProcessDied, TimeoutError) as error:
            self._note(f"get {key} at {node} r={quorum.r}: {error!r}")
            return False
        self._show(key, state)
        self._note(f"get {key} at {node} r={quorum.r}: {sorted(self._seen[key].values)}")
        self._check_shown(key, self._seen[key].values, due, terms)
        return True

    def _check_shown(self, key: str, values: frozenset[str], due: Due, terms: _Terms) -> None:
        """A read with a strict quorum tells of all that was acknowledged with one before."""
        history, quorum = self._history, terms.read
        if stale := due.gone & values:
            self._violated("stale", key, f"a read with {quorum} still shows {sorted(stale)}")
        missing = due.there - history.up_to(values)
        if missing and (missing := missing - history.deleted(key)):
            if not terms.keeps_all:
                missing = {value for value in missing if not history.replaceable(key, value)}
            if missing:
                self._violated("stale", key, f"a read with {quorum} did not show {sorted(missing)}")

    async def put(self, key: str, seen: Seen | None) -> None:
        """Write a new value over what was seen."""
        self._writes += 1
        text = f"{self._name}.{self._writes}"
        saw = seen.values if seen else frozenset[str]()
        terms = self._terms(key)
        quorum = terms.write
        node, timeout_s = self._home, self._mix.timeout_s
        stamp_ms = self._world.node(node).wall_ms()
        number = self._history.invoke(key, text, saw, stamp_ms=stamp_ms)
        what = f"put {text} to {key} at {node} w={quorum.w} over {sorted(saw)}"
        self._note(what)
        body = text.encode().ljust(self._rng.choice(self._mix.sizes_bytes))
        returns = self._rng.random() < 0.3
        is_conditional = seen is not None and self._conditions.random() < self._mix.conditional

        async def write(api: Api) -> ObjectView | None:
            objects, left_s = api.objects, timeout_s
            if is_conditional:
                left_s = await objects.require(
                    key_of(key), lambda view: view.is_version(seen.context), terms.to_read, left_s
                )
            value = Value(body=body, modified_at_ms=stamp_ms if is_conditional else api.wall_ms())
            context = seen.context if seen else None
            stored = await objects.put(
                key_of(key), value, context, terms.to_write, left_s, return_object=returns
            )
            return stored.view

        work = self._world.ask(node, write)
        replaced = frozenset[str]()
        if seen is None and terms.conflicts is not Conflicts.SIBLINGS:
            replaced = replaced_by_next(self._world, key, quorum, node)
        before = primaries_anywhere(self._world, key, terms.write.n)
        outcome, written = await self._outcome(what, node, work)
        self._history.ended(number, outcome, quorum)
        if outcome is Outcome.ACKNOWLEDGED:
            self._note(f"{what}: {outcome.value}")
            self._check_acknowledged(number, terms, node, before)
            if replaced and (
                wrong := check_piles(self._world, self._history.write(number), replaced)
            ):
                self._violated("piles", key, wrong)
            if written is not None:
                self._show(key, written.state)

    async def delete(self, key: str, seen: Seen | None) -> None:
        """Delete what was seen; without that, what the node finds."""
        self._writes += 1
        name, history = f"{self._name}.{self._writes}x", self._history
        terms = self._terms(key)
        read, write = replace(terms.read, sloppy=terms.write.sloppy), terms.write
        node, timeout_s = self._home, self._mix.timeout_s
        what = f"delete {name} of {key} at {node} r={read.r} w={write.w}"
        due = history.due(key, read)
        numbers: list[int] = []

        def covers(values: frozenset[str]) -> None:
            self._note(f"{what} over {sorted(values)}")
            stamp_ms = self._world.node(node).wall_ms()
            numbers.append(history.invoke(key, name, values, stamp_ms=stamp_ms, deletes=True))

        def overhear(state: Siblings) -> None:
            values = seen_in(state).values
            history.show(key, values)
            self._check_shown(key, values, due, terms._replace(read=read))
            covers(values)

        if seen is not None:
            covers(seen.values)

        async def work(api: Api) -> bool:
            objects, context = overheard(api.objects, overhear), seen.context if seen else None
            return (
                await objects.delete(key_of(key), context, terms.to_delete, timeout_s)
            ).was_there

        before = primaries_anywhere(self._world, key, terms.write.n)
        outcome, deleted = await self._outcome(what, node, self._world.ask(node, work))
        if not numbers:
            return  # Its read failed, or is still under way: nothing was written on its behalf.
        if deleted is not None:
            self._note(f"{what}: {outcome.value}{'' if deleted else ', nothing was there'}")
        # Where nothing was there nothing was written, which is as if it had failed.
        history.ended(numbers[0], Outcome.FAILED if deleted is False else outcome, write)
        if deleted:
            self._check_acknowledged(numbers[0], terms, node, before)

    async def _outcome(
        self, what: str, node: NodeId, work: Coroutine[Any, Any, T]
    ) -> tuple[Outcome, T | None]:
        """How a write ended, and what it answered."""
        try:
            return Outcome.ACKNOWLEDGED, await self._patiently(node, work)
        except DynamoError as error:
            outcome = Outcome.FAILED if error.definite else Outcome.UNKNOWN
            self._history.refusals[type(error).__name__] += 1
            self._note(f"{what}: {outcome.value} {error!r}")
        except (ProcessDied, TimeoutError) as error:
            outcome = Outcome.UNKNOWN
            self._note(f"{what}: {outcome.value} {error!r}")
        return outcome, None

    def _check_acknowledged(
        self, number: int, terms: _Terms, node: NodeId, before: set[NodeId]
    ) -> None:
        write = self._history.write(number)
        wrong = check_copies(
            self._world,
            self._history,
            write,
            terms.write,
            node,
            keeps_all=terms.keeps_all,
            primaries_before=before,
        )
        if wrong:
            self._violated("copies", write.key, wrong)

    def _show(self, key: str, state: Siblings) -> None:
        seen = self._seen[key] = seen_in(state)
        self._history.show(key, seen.values)

    async def _patiently(self, node: NodeId, work: Coroutine[Any, Any, T]) -> T:
        """Wait for an answer, and hang up a while after the request's own deadline."""
        begun_s = self._world.loop.time()
        try:
            async with asyncio.timeout(self._mix.timeout_s + OVERTIME_S):
                return await work
        except TimeoutError:
            machine = self._world.machines[node]
            if not machine.frozen and machine.thawed_s < begun_s:
                self._violated("deadline", "*", f"{node} did not answer {self._name} in time")
            raise

    def _violated(self, rule: str, key: str, text: str) -> None:
        self._history.violations.append(Violation(rule=rule, key=key, text=text))
        self._note(f"{rule}: {text}")

    def _note(self, text: str) -> None:
        self._world.trace.note(f"{self._name} {text}")


def overheard(objects: Objects, overhear: Callable[[Siblings], None]) -> Objects:
    """The same interface, which shows `overhear` what the read of a delete finds."""
    objects = copy.copy(objects)
    objects._coordinator = overhearing(objects._coordinator, overhear)
    return objects
