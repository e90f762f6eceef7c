"""Clients of a simulated cluster.

Each client remembers, per key, the values and the context it was last shown, and bases writes and
deletes on it, stale as it may be; or it writes blindly, or reads first. What it saw goes into the
history with the write: that is all the checks judge from.

Clients call `api/`, as HTTP does. So the properties of a key's bucket say how conflicts are
treated, and give the quorums where a client names none. A step may take several keys of a bucket in
bulk requests; each key is then judged as if it had had a request of its own.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from msgspec import structs

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World
from dynamo.api.api import Api
from dynamo.api.bulk import BulkRequests
from dynamo.api.objects import DeleteResult, PutResult
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.objects.views import ObjectView
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import Listeners, Seen, key_of, overheard, overheard_bulk
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.judge import Begun, Failure, Judge, Terms

T = TypeVar("T")
Item = TypeVar("Item")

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
        bulk: how many steps out of 1 take several keys.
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
    bulk: float = 0.0
    sizes_bytes: Sequence[int] = (0,)
    timeout_s: float = 3.0
    follows_n_val: bool = False


class Client:
    """One client."""

    def __init__(self, world: World, name: str, mix: Mix, history: History) -> None:
        self._world = world
        self._name = name
        self._mix = mix
        self._history = history
        self._rng: random.Random = world.rng(f"client/{name}")
        self._conditions = world.rng(f"conditions/{name}")
        self._bulks = world.rng(f"bulks/{name}")
        self._home = self._rng.choice(world.names)
        self._judge = Judge(world, name, history)

    async def run(self, until_s: float) -> None:
        """Do one thing after the other."""
        loop, rng, mix = self._world.loop, self._rng, self._mix
        while loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(1.0) * mix.pause_s)
            if rng.random() < 0.2:
                self._home = rng.choice(self._world.names)
            if self._world.machines[self._home].is_serving:
                [key] = rng.choices(mix.keys, mix.weights or None)
                await self._step(key, rng.random())

    async def _step(self, key: str, kind: float) -> None:
        mix = self._mix
        if self._bulks.random() < mix.bulk:
            await self._bulk_step(key, kind)
            return
        if kind < mix.read:
            await self.get(key)
            return
        write = self.delete if self._rng.random() < mix.delete else self.put
        if kind < mix.read + mix.blind:
            await write(key, None)
        elif kind < mix.read + mix.blind + mix.update:
            await write(key, self._judge.seen.get(key))
        elif await self.get(key) and self._world.machines[self._home].is_serving:
            await write(key, self._judge.seen[key])

    async def _bulk_step(self, first: str, kind: float) -> None:
        """The same for some keys of one bucket."""
        mix, bucket = self._mix, Bucket(*key_of(first)[:2])
        others = [key for key in mix.keys if key != first and key_of(key)[:2] == bucket]
        keys = [first, *self._bulks.sample(others, self._bulks.randint(0, min(len(others), 7)))]
        self._history.bulk_keys += len(keys)
        if kind < mix.read or kind >= mix.read + mix.blind + mix.update:
            await self._get_many(bucket, keys)
        if kind >= mix.read and self._world.machines[self._home].is_serving:
            write = self._delete_many if self._rng.random() < mix.delete else self._put_many
            is_blind = kind < mix.read + mix.blind
            await write(
                bucket, {key: None if is_blind else self._judge.seen.get(key) for key in keys}
            )

    def _terms(self, key: str) -> Terms:
        """What the next request asks for, of a node that serves."""
        bucket_type, bucket, _ = key_of(key)
        properties = self._world.node(self._home).properties.properties_of(
            Bucket(bucket_type, bucket)
        )
        assert properties is not None, key
        conflicts = properties.conflicts
        keeps_all = conflicts is Conflicts.SIBLINGS and bucket_type != CHANGING.encode()
        if self._rng.random() < self._mix.unnamed:
            # Of a delete it is promised what any write of the bucket is.
            read, write = properties.read_quorum(), properties.write_quorum()
            return Terms(conflicts, keeps_all, read, write)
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
        return Terms(conflicts, keeps_all, read, write, to_read, to_write, to_delete)

    async def get(self, key: str) -> bool:
        """Read; returns whether there was an answer."""
        terms, timeout_s = self._terms(key), self._mix.timeout_s
        _, end = self._judge.begin_get(self._home, key, terms)
        view = await self._ask(
            lambda api: api.objects.get(key_of(key), terms.to_read, RequestScope(timeout_s))
        )
        end(view)
        return isinstance(view, ObjectView)

    async def _get_many(self, bucket: Bucket, keys: Sequence[str]) -> None:
        terms, timeout_s = self._terms(keys[0]), self._mix.timeout_s
        await self._ask_many(
            [self._judge.begin_get(self._home, key, terms) for key in keys],
            lambda bulk, names: bulk.get_many(bucket, names, terms.to_read, timeout_s),
        )

    async def put(self, key: str, seen: Seen | None) -> None:
        """Write a new value over what was seen."""
        terms, timeout_s = self._terms(key), self._mix.timeout_s
        put, end = self._judge.begin_put(
            self._home, key, seen, terms, self._rng.choice(self._mix.sizes_bytes)
        )
        returns = self._rng.random() < 0.3
        is_conditional = seen is not None and self._conditions.random() < self._mix.conditional

        async def write(api: Api) -> PutResult:
            objects, left_s, value = api.objects, timeout_s, put.value
            if is_conditional:
                left_s = await objects.require_condition(
                    key_of(key),
                    Condition(if_not_modified=seen.context),
                    terms.to_read,
                    RequestScope(left_s),
                )
            else:
                value = replace(value, modified_at_ms=api.wall_ms())
            return await objects.put(
                key_of(key),
                value,
                put.context,
                terms.to_write,
                RequestScope(left_s),
                return_object=returns,
            )

        end(await self._ask(write))

    async def _put_many(self, bucket: Bucket, seen: dict[str, Seen | None]) -> None:
        terms, timeout_s = self._terms(next(iter(seen))), self._mix.timeout_s
        await self._ask_many(
            [
                self._judge.begin_put(
                    self._home, key, seen[key], terms, self._rng.choice(self._mix.sizes_bytes)
                )
                for key in seen
            ],
            lambda bulk, puts: bulk.put_many(bucket, puts, terms.to_write, timeout_s),
        )

    async def delete(self, key: str, seen: Seen | None) -> None:
        """Delete what was seen; without that, what the node finds."""
        terms, timeout_s = self._terms(key), self._mix.timeout_s
        listeners: Listeners = {}
        delete, end = self._judge.begin_delete(self._home, key, seen, terms, listeners)

        def work(api: Api) -> Coroutine[Any, Any, DeleteResult]:
            objects = overheard(api.objects, listeners)
            return objects.delete(
                key_of(key), delete.context, terms.to_delete, RequestScope(timeout_s)
            )

        end(await self._ask(work))

    async def _delete_many(self, bucket: Bucket, seen: dict[str, Seen | None]) -> None:
        terms, timeout_s = self._terms(next(iter(seen))), self._mix.timeout_s
        listeners: Listeners = {}
        await self._ask_many(
            [
                self._judge.begin_delete(self._home, key, seen[key], terms, listeners)
                for key in seen
            ],
            lambda bulk, deletes: overheard_bulk(bulk, listeners).delete_many(
                bucket, deletes, terms.to_delete, timeout_s
            ),
        )

    async def _ask(self, request: Callable[[Api], Coroutine[Any, Any, T]]) -> T | Failure:
        """The answer of the client's node, or why there is none."""
        try:
            return await self._patiently(self._home, self._world.ask(self._home, request))
        except (DynamoError, ProcessDied, TimeoutError) as error:
            return error

    async def _ask_many(
        self,
        begun: Sequence[Begun[Item, T]],
        request: Callable[[BulkRequests, list[Item]], Coroutine[Any, Any, list[T | DynamoError]]],
    ) -> None:
        """Make one bulk request, and judge the result of each key."""
        self._judge.note(f"these {len(begun)} in one request")
        results = await self._ask(lambda api: request(api.bulk, [one.item for one in begun]))
        for place, one in enumerate(begun):
            one.end(results[place] if isinstance(results, list) else results)

    async def _patiently(self, node: NodeId, work: Coroutine[Any, Any, T]) -> T:
        """Wait for an answer, and hang up a while after the request's own deadline."""
        begun_s = self._world.loop.time()
        try:
            async with asyncio.timeout(self._mix.timeout_s + OVERTIME_S):
                return await work
        except TimeoutError:
            machine = self._world.machines[node]
            if not machine.is_paused and machine.thawed_s < begun_s:
                self._judge.violated("deadline", "*", f"{node} did not answer {self._name} in time")
            raise
