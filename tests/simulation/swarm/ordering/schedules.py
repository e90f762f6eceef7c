"""Schedules: commands on one key, with each message that counts put in its place.

The key's primaries are a, b and c; d takes the place of one that leaves. Each node coordinates what
it is asked, and nothing repairs a copy unless a step says so. Steps are separated by commas:

    a incr b c      a runs a command of `operations.py`, reads from b and writes to c; - is nobody
    a incr b? c     the same, but the reply to its read is held back; with c? its write is
    release a       what a has held back goes on
    repair a b      b gets the copy of a
    spread          all primaries get all copies
    collect ab      after a spread, these collect the key if it is dead
    floor a         a has collected another key, of this instant
    restart a, wipe a, leave a, wait SECONDS, clocks SECONDS, loosen, tighten
    withhold ab     these tell nobody promises or states, so a wipe, rot or leave stays unfinished
    fill a, free a  the disk of a is full, or has space again
    rot b           b's record of the key is damaged
    stored d        d must have a copy
    expect VALUE    the reply of the last command
"""

import asyncio
import math
import random
from collections import defaultdict
from dataclasses import replace
from functools import partial

from chaos.simulation.world import until
from dynamo.core.ids import encode_key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import PeerLost, PeerUnreachable
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.calls import await_commit
from dynamo.rpc.messages.anti_entropy import ReadStates
from dynamo.rpc.messages.paxos import EndTerm, ReadPromises
from dynamo.rpc.messages.replicas import (
    ForwardUpdate,
    ReplicaGet,
    ReplicaGets,
    ReplicaPut,
    ReplicaPuts,
)
from dynamo.rpc.peers import Peers
from dynamo.settings.schema import ClusterConfig
from dynamo.storage.tables import Table
from tests.planted.replacing import replaced
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.ordering.keys import (
    LINEARIZABLE_READS,
    MIXES,
    JudgedKey,
    configure_databases,
)
from tests.simulation.swarm.ordering.pasts import LOOSE, STRICT
from tests.simulation.swarm.ordering.plans import OrderingPlan

TTL_S = 0.3
HELD_AFTER_S = 0.06
"""By then a command has come to the message that is held back."""

STUCK_AFTER_S = 2.0
"""By then a rebuild or a move has done all that it can without the promises that are withheld."""

_SMALL = OrderingPlan(repairs=False).options
OPTIONS = replace(
    _SMALL,
    cluster=ClusterConfig(),
    settings=replace(
        _SMALL.settings, replica_timeout_s=5.0, anti_entropy_interval_s=3600.0, hints_bytes_max=1
    ),
)


def play(*schedules, seed=0):
    """The violations of some schedules, which run one after the other with a key each."""
    player = SchedulePlayer()
    options = replace(OPTIONS, nodes=3 + any("leave" in one for one in schedules))
    logged = {"failed to store a write" for one in schedules if "fill" in one}
    with replaced(Peers, "send", lambda send: lambda *call: player.send(send, *call)):
        return in_world(seed, options, lambda world: player.run(world, schedules), excused=logged)


def draw_schedule(seed):
    """Any schedule in a strict database."""
    rng = random.Random(f"{seed}/schedule")
    kinds, steps = rng.choice(MIXES).split(), []
    stranded, late = rng.choice([0.0, 0.3, 0.6]), rng.choice([0.0, 0.3, 0.5])
    between = ["repair {0} {1}", "floor {0}", "collect {0}{1}", "spread"]
    between = rng.sample(between, 2) + ["release {0}"] * 3 * bool(late)
    between += rng.choice([[]] * 8 + [["restart {0}"], ["wipe {0}"]])
    for _ in range(rng.choice([4, 6, 9])):
        node, *others = rng.sample("abc", 3)
        ways = [rng.choice(others), "-" if rng.random() < stranded else rng.choice(others)]
        ways[rng.randrange(2)] += "?" * (rng.random() < late)
        steps.append(" ".join([node, rng.choice(kinds), *ways]))
        while rng.random() < 0.4:
            steps.append(rng.choice(between).format(*rng.sample("abc", 2)))
    return ", ".join(steps)


class SchedulePlayer:
    """Takes the steps, and stands between the nodes and their connections."""

    def __init__(self):
        self._ways, self._held, self._running = None, defaultdict(list), defaultdict(list)
        self._holds, self._last, self._error_s = {}, None, 0.01
        self._withholding = []

    async def run(self, world, schedules):
        self._world, violations = world, []
        await world.start_all()
        await configure_databases(world)
        for number, schedule in enumerate(schedules):
            mix = "hget" if " h" in schedule else "get"
            key = JudgedKey(world, LINEARIZABLE_READS, f"k{number}", mix, [TTL_S], lambda *_: None)
            await self._play(key, schedule)
            violations += [replace(one, text=f"{schedule}: {one.text}") for one in key.violations]
        return violations

    async def _play(self, key, schedule):
        self._key, self._ways = key, {}
        names = dict.fromkeys([*self._primaries(), *self._world.names])
        self._names = dict(zip("abcd", names, strict=False))
        for step in [*schedule.split(", "), "release abc", "spread"]:
            self._world.trace.note_readable_event(step)
            verb, *words = step.split()
            if verb in self._names:
                await self._command(self._names[verb], *words)
            else:
                await getattr(self, f"_{verb}")(*words)
        self._ways, self._withholding = None, []
        await key.read_at_last()
        if "loosen" not in schedule:
            key.judge(self._error_s)

    def send(self, send, peers, node, request, timeout_s, on_reply, *lane):
        """In the place of `Peers.send`."""
        source, kind = peers.identity.node_id, type(request)
        go, soon = (
            lambda reply_to: send(peers, node, request, timeout_s, reply_to, *lane),
            asyncio.get_running_loop().call_soon,
        )
        is_write = kind in (ReplicaPut, ReplicaPuts)
        if self._ways is not None and kind in (ForwardUpdate, EndTerm):
            soon(on_reply, node, PeerUnreachable(f"{node} is being dialled"))
        elif kind in (ReadPromises, ReadStates) and node in self._withholding:
            soon(on_reply, node, PeerLost(f"the connection to {node} has ended"))
        elif self._ways is None or not (is_write or kind in (ReplicaGet, ReplicaGets)):
            go(on_reply)
        elif node not in self._ways.get((source, is_write), ()):
            soon(on_reply, node, PeerLost(f"the connection to {node} has ended"))
        elif not self._holds.get((source, is_write)):
            go(on_reply)
        elif is_write:
            self._held[source].append(partial(go, on_reply))
        else:
            go(partial(self._on_read, source, on_reply))

    def _on_read(self, source, on_reply, node, reply):
        is_refusal = isinstance(reply, Exception) or getattr(reply, "skipped", None)
        if is_refusal or not self._holds.get((source, False)):
            on_reply(node, reply)
        else:
            self._held[source].append(partial(on_reply, node, reply))

    def _primaries(self):
        return primaries(next(self._world.running_nodes()), self._key.key)

    def _nodes(self, letters):
        return [self._names[one] for one in letters if one in self._names]

    # -- steps -------------------------------------------------------------------------------------

    async def _command(self, node, kind, *ways):
        for is_write, letters in enumerate(ways):
            self._ways[node, is_write] = self._nodes(letters)
            self._holds[node, is_write] = "?" in letters
        self._running[node].append(task := asyncio.create_task(self._key.ask(node, kind)))
        await asyncio.wait([task], timeout=HELD_AFTER_S if any(self._holds.values()) else None)
        self._holds, self._last = {}, task

    async def _release(self, letters):
        for node in self._nodes(letters):
            for message in self._held.pop(node, ()):
                self._world.loop.call_soon(
                    message, context=self._world.machines[node].process.context
                )
            for task in self._running.pop(node, ()):
                self._last = task
                await task

    async def _expect(self, reply):
        if str((last := self._last.result()).reply) != reply:
            self._key.broken([("expected", f"{last}, not {reply}")])

    async def _stored(self, letter):
        if not copies_by_node(self._world, self._key.key)[self._names[letter]][0]:
            self._key.broken([("expected", f"{letter} has no copy")])

    async def _withhold(self, letters):
        self._withholding = self._nodes(letters)

    async def _store(self, node, change):
        await self._world.call(node, lambda it: await_commit(partial(change, it)))

    async def _repair(self, sources, targets):
        copies, encoded = copies_by_node(self._world, self._key.key), encode_key(self._key.key)
        for state in filter(None, (copies[one][0] for one in self._nodes(sources))):
            for node in self._nodes(targets):
                await self._store(node, partial(_merge, encoded, state))

    async def _spread(self):
        letters = [letter for letter, node in self._names.items() if node in self._primaries()]
        await self._repair(letters, letters)

    async def _collect(self, letters):
        """The collector has proved that all hold the same, and that nothing older is under way."""
        await self._release("abc")
        await self._spread()
        for node in self._nodes(letters):
            await self._store(node, partial(_collect, encode_key(self._key.key)))

    async def _fill(self, letter):
        self._world.machines[self._names[letter]].disk.full = True

    async def _free(self, letter):
        self._world.machines[self._names[letter]].disk.full = False

    async def _rot(self, letter):
        world, name = self._world, self._names[letter]
        row = world.node(name).stores.objects.storage_key(encode_key(self._key.key))
        world.corrupt(name, Table.OBJECTS, row, world.rng("rot"))

    async def _floor(self, letter):
        await self._store(self._names[letter], _raise_floor)

    async def _restart(self, letter, *, wipes=False):
        world, name = self._world, self._names[letter]
        world.crash(name)
        self._held.pop(name, None)
        if wipes:
            world.wipe(name)
        if self._withholding:
            await world.start(name)
            await asyncio.sleep(STUCK_AFTER_S)
            return
        await world.start_all()
        await until(lambda: world.node(name).stores.rebuild.has_all_data, within_s=60)

    async def _wipe(self, letter):
        await self._restart(letter, wipes=True)

    async def _leave(self, letter):
        world, name = self._world, self._names[letter]
        await change_membership(world, MembershipChanges(leave=[name]))
        if self._withholding:
            await asyncio.sleep(STUCK_AFTER_S)
            return
        await until(
            lambda: all(name not in primaries(one, self._key.key) for one in world.running_nodes()),
            within_s=60,
        )
        world.retire(name)

    async def _wait(self, seconds):
        await asyncio.sleep(float(seconds))

    async def _clocks(self, seconds):
        self._error_s = math.inf
        for name in self._world.names:
            self._world.set_clock(name, 1000 * int(seconds))

    async def _loosen(self):
        await self._change(LOOSE)

    async def _tighten(self):
        await self._change(STRICT)

    async def _change(self, properties):
        bucket = DATABASES[LINEARIZABLE_READS]
        await self._world.call("n1", lambda it: it.bucket_properties.change(bucket, properties))
        await self._world.wait_until_healthy()


def _merge(key, state, node, on_done):
    node.stores.objects.merge(key, state, on_done)


def _collect(key, node, on_done):
    node.stores.objects.collect_dead_objects(
        [key], lambda _, state: is_dead(state, node.wall_ms()), on_done
    )


def _raise_floor(node, on_done):
    node.stores.promises.promise({}, 1000 * node.wall_ms(), on_done)
