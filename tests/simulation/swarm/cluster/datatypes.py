"""Clients of data types in a world of the swarm, and the rules for what they leave.

tally   a map; each update adds a new member to its set and 1 to its counter. At every read the two
        agree, so no increment is lost or counts twice unnoticed
cart    a set of members that are added once. Removals and deletes have the context of a read
lock    strings that clients set if they are missing: each has at most one winner
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

from chaos.simulation.process import ProcessDied
from dynamo.core.chunks.chunk import decode_chunk
from dynamo.core.chunks.workspace import ChunkWorkspace
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.operations import Add, AddInteger, Remove, SetText, Update
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import Conflicts
from dynamo.errors import ChunksMissing, DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import get, key_of
from tests.simulation.support.checks import Outcome, Violation

CLIENTS = 2
LOCKS = 4
TIMEOUT_S = 3.0

MEMBERS, COUNT = b"members_set", b"count_counter"


async def update(world, at, key, read, write, *operations, context=None, needs_first_primary=False):
    """Update at a node; returns the results, or raises what the node raises."""
    change = Update(operations, context)
    applied = await world.call(
        at,
        lambda node: node.coordinator.update(
            key,
            change,
            read,
            write,
            RequestScope(TIMEOUT_S),
            needs_first_primary=needs_first_primary,
        ),
    )
    return applied.results


def value_in(state, workspace=None):
    """What a client is shown of a state in which nothing expires."""
    content = content_of(decoded_siblings_of(state), 0, workspace)
    return content and content.value


class _ChunksAnywhere:
    """The chunks of a key that any running node has."""

    def __init__(self, world, key):
        self._world, self._key = world, encode_key(key)

    def load(self, chunk_id):
        for node in self._world.running_nodes():
            if (
                data := node.replica.chunks.chunks_of(self._key).stored_chunk(chunk_id)
            ) is not None:
                return decode_chunk(data)
        raise ChunksMissing(ids=(chunk_id,))


def keys_in(bucket_type):
    """The names of the keys that the clients use."""
    names = ["tally", "cart", *(f"lock{number}" for number in range(LOCKS))]
    return [f"{bucket_type}/{name}" for name in names]


class DatatypeClients:
    """All data type clients of a simulation, and the responses that they received."""

    def __init__(self, world, plan):
        self._world, self._plan = world, plan
        self._rng = world.rng("datatypes")
        self._tally, self._cart, *self._locks = plan.datatype_keys or keys_in("")
        self._adds = {self._tally: {}, self._cart: {}}
        self._may_be_removed, self._removed = set(), set()
        self._winners = Counter()
        self._violations = []
        self.counts = Counter()

    async def run(self, until_s):
        """Let them work."""
        if self._plan.datatype_keys:
            await asyncio.gather(*(self._client(until_s) for _ in range(CLIENTS)))

    async def _client(self, until_s):
        world, rng, mix = self._world, self._rng, self._plan.mix
        while world.loop.time() < until_s:
            await asyncio.sleep(rng.expovariate(1.0) * mix.pause_s)
            step = rng.choice([self._count, self._add, self._add, self._remove, self._claim])
            await step(until_s - world.loop.time())

    async def _count(self, _left_s):
        member, adds = self._new_member(self._tally)
        operations = Add(Kind.MAP, (member,), (MEMBERS,)), AddInteger(Kind.MAP, 1, (COUNT,))
        adds[member], _ = await self._update(self._tally, *operations)
        _, tally = await self._read(self._tally)
        self._check_tally(tally)

    async def _add(self, _left_s):
        member, adds = self._new_member(self._cart)
        adds[member], _ = await self._update(self._cart, Add(Kind.SET, (member,)))

    async def _remove(self, _left_s):
        state, members = await self._read(self._cart)
        if not members:
            return
        await asyncio.sleep(self._rng.choice([0.0, 0.0, 2.0]))
        if self._rng.random() < 0.3:
            key, context = key_of(self._cart), state.context()
            outcome, _ = await self._ask(
                f"delete {members}",
                lambda at, read, write: self._world.call(
                    at,
                    lambda node: node.coordinator.delete(
                        key, context, read, write, Conflicts.SIBLINGS, RequestScope(TIMEOUT_S)
                    ),
                ),
            )
        else:
            members = self._rng.sample(members, (len(members) + 1) // 2)
            removal = Remove(Kind.SET, tuple(members))
            outcome, _ = await self._update(self._cart, removal, context=state.seen())
        if outcome is not Outcome.FAILED:
            self._may_be_removed.update(members)
        if outcome is Outcome.ACKNOWLEDGED:
            self._removed.update(members)
            self.counts["members removed"] += len(members)

    async def _claim(self, left_s):
        lock = self._locks[min(max(int(LOCKS * left_s / self._plan.trouble_s), 0), LOCKS - 1)]
        _, results = await self._update(lock, SetText(b"mine", only_if="missing"))
        if results is not None:
            self._winners[lock] += results[0].number
            self.counts["claims won"] += results[0].number

    def _new_member(self, name):
        adds = self._adds[name]
        member = b"%d" % len(adds)
        adds[member] = Outcome.UNKNOWN
        return member, adds

    async def _update(self, name, *operations, context=None):
        how = {"context": context, "needs_first_primary": self._rng.random() < 0.5}
        outcome, results = await self._ask(
            f"update {name} {operations}",
            lambda at, *quorums: update(
                self._world, at, key_of(name), *quorums, *operations, **how
            ),
        )
        self.counts[f"updates {outcome.value}"] += 1
        return outcome, results

    async def _read(self, name):
        _, state = await self._ask(
            f"read {name}",
            lambda at, read, _: get(self._world, at, key_of(name), read, timeout_s=TIMEOUT_S),
        )
        with suppress(ChunksMissing):  # a later write may have freed them
            return state, None if state is None else self._value(name, state)
        return None, None

    def _value(self, name, state):
        with patch("dynamo.core.chunks.workspace.SLICE_STEPS", 10**9):
            return value_in(state, ChunkWorkspace(_ChunksAnywhere(self._world, key_of(name))))

    async def _ask(self, what, request):
        """How a request at any node ended, and its answer."""
        world, rng, mix = self._world, self._rng, self._plan.mix
        at = rng.choice(world.names)
        if not world.machines[at].is_serving:
            return Outcome.FAILED, None
        read, write = rng.choice(mix.read_quorums), rng.choice(mix.write_quorums)
        n = world.node(at).properties.properties_of(key_of(self._cart)[:2]).n_val
        write = replace(write, n=n, w=min(write.w, n))
        read = replace(read, n=n, r=min(read.r, n), sloppy=write.sloppy)
        outcome, answer = Outcome.UNKNOWN, None
        try:
            async with asyncio.timeout(TIMEOUT_S + 1):
                answer = await request(at, read, write)
            if write.required_acks > 1 or not self._plan.has_losses:  # see `plans`
                outcome = Outcome.ACKNOWLEDGED
        except DynamoError as error:
            outcome = Outcome.FAILED if error.definite else Outcome.UNKNOWN
        except (ProcessDied, TimeoutError):
            pass
        world.trace.note_readable_event(f"{what} at {at} r={read.r} w={write.w}: {outcome.value}")
        return outcome, answer

    # -- rules -----------------------------------------------------------------------------------

    def broken_rules(self, held):
        """`held` gives the state of a key on its replicas in the end."""
        if not self._plan.datatype_keys:
            return []
        tally = self._value(self._tally, held(self._tally))
        self._check_tally(tally)
        self._check_members(self._tally, (tally or {}).get(MEMBERS, []), set(), set())
        cart = self._value(self._cart, held(self._cart)) or []
        self._check_members(self._cart, cart, self._may_be_removed, self._removed)
        # A node that has lost a claim unnoticed counts for a second majority.
        if not self._plan.has_losses or self._plan.losses_are_noticed:
            self._broken("winners", "*", [lock for lock, won in self._winners.items() if won > 1])
        return list(self._violations)

    def _check_tally(self, tally):
        if tally and tally[COUNT] != len(tally[MEMBERS]):
            self._broken("miscounted", self._tally, [tally])

    def _check_members(self, name, members, may_be_removed, removed):
        adds = self._adds[name]
        acknowledged = {one for one, outcome in adds.items() if outcome is Outcome.ACKNOWLEDGED}
        self._broken("lost", name, acknowledged - may_be_removed - set(members))
        self._broken("resurrected", name, removed & set(members))
        self._broken("definite", name, [one for one in members if adds[one] is Outcome.FAILED])

    def _broken(self, rule, name, culprits):
        if culprits:
            self._violations.append(Violation(rule=rule, key=name, text=f"{sorted(culprits)}"))
