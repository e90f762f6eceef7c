"""Clients whose sloppy conditional writes race in ordinary buckets, over HTTP.

While all running nodes reach each other and agree on who is up:

winners     exactly one of the writes that name the same version succeeds
increments  the key then has the winner's value, whatever the clocks say, and no sibling. A sloppy
            read may miss it while its hints wait, and then a read in the calm must show it.

In any split that has lasted, a sloppy bucket with siblings takes them (`support/service.py`),
unless they need a hint for which there is no space, or no node on their side has ring partitions.
"""

import asyncio
import re
from dataclasses import replace

from dynamo.core.ids import Key
from tests.simulation.support.calm import TRIES_MAX
from tests.simulation.support.checks import Outcome
from tests.simulation.support.copies import hints
from tests.simulation.support.service import ANY, REBUILT_S, SETTLED_S
from tests.simulation.swarm.conditions.clients import with_bucket_types
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.simulation.swarm.features.clients import FeatureClients

ALWAYS_WRITABLE = "race-anywhere"

RACE_TYPES = {
    "race-siblings": {"allow_mult": True},
    "race-newest": {"allow_mult": False},
    "race-last": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    "race-strict": {"allow_mult": False, "sloppy_quorum": False},
    ALWAYS_WRITABLE: {"allow_mult": True, "r": 1, "w": 1, "dw": 1},
}

ROUNDS = 4
"""For each key: one that creates it, and then increments."""

RACE_BYTES_MAX = 500
"""An allowance for the hints of racing writes, which may not be on the disk yet."""


class RaceClients(FeatureClients):
    """Two to four of them write one key at once, each through any node."""

    share = 0.2

    @classmethod
    def adapt(cls, plan, rng):
        return replace(plan, options=with_bucket_types(plan.options, RACE_TYPES))

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._ports, self._hinted_winners = HttpPorts(world), {}
        self.failed_writes = 0

    async def run(self, until_s):
        await asyncio.gather(*(self.repeat(self.race_for_a_key, until_s, 0.6) for _ in range(2)))

    async def race_for_a_key(self):
        """The rounds of a new key, for as long as one winner is promised."""
        bucket_type = self.rng.choice([*RACE_TYPES])
        self.keys.append(key := Key(bucket_type.encode(), b"b", b"r%d" % len(self.keys)))
        began_s, was_agreed = self.world.loop.time(), self._is_agreed(self.world.loop.time())
        conditions = {"If-None-Match": "*"}
        for number in range(ROUNDS):
            bodies = [f"{number} by {racer}".encode() for racer in range(self.rng.randint(2, 4))]
            replies = await asyncio.gather(*(self._put(key, body, conditions) for body in bodies))
            winners = [body for body, one in zip(bodies, replies, strict=True) if one.status == 204]
            is_hinted = bool(hints(self.world, key))
            read = await self._read(key)
            if not (was_agreed and self._is_agreed(began_s)):
                return
            statuses = [one.status for one in replies]
            evidence = f"in round {number} in {bucket_type}, {winners} won of {statuses}"
            is_certain = all(one.outcome is not Outcome.UNKNOWN for one in replies)
            is_served = not any(one.failure for one in replies)
            if len(winners) > 1 or (is_served and not winners):
                self.broken("winners", key.key.decode(), evidence)
            if len(winners) != 1 or not is_certain or read.failure:
                return
            if read.body != winners[0] and is_hinted:
                self._hinted_winners[key] = winners[0]
                return
            if read.body != winners[0]:
                self.broken("increments", key.key.decode(), f"{evidence}, and then {read}")
                return
            self.counts[f"races in {bucket_type}"] += 1
            conditions = {"If-Match": read.headers["etag"]}
            if self.rng.random() < 0.5:
                conditions["X-Riak-Vclock"] = read.headers["x-riak-vclock"]

    async def judge(self):
        for key, winner in self._hinted_winners.items():
            if self.plan.has_losses and key.bucket_type.decode() == ALWAYS_WRITABLE:
                continue  # what one node alone has acknowledged may go with its disk
            for _ in range(TRIES_MAX):
                if not (read := await self._read(key)).failure:
                    break
            if read.body != winner:
                self.broken("increments", key.key.decode(), f"{winner} won; in the calm {read}")

    async def _read(self, key):
        """From so many nodes that it meets a write which one primary has acknowledged."""
        r = min(3, sum(1 for _ in self.world.running_nodes()) or 1)
        return await self._ports.ask(self._any_node(), "GET", f"{path_of(key)}?r={r}")

    async def _put(self, key, body, conditions):
        await asyncio.sleep(self.rng.choice([0.0, 10 ** self.rng.uniform(-4, -2)]))
        node, began_s = self._any_node(), self.world.loop.time()
        headers = {"Content-Type": "text/plain", **conditions}
        reply = await self._ports.ask(
            node, "PUT", f"{path_of(key)}?sloppy_condition=true", headers, body
        )
        self.world.trace.note_readable_event(
            f"{key} = {body} if {conditions} at {node} from {began_s}: {reply}"
        )
        self.failed_writes += bool(reply.failure)
        if key.bucket_type.decode() == ALWAYS_WRITABLE:
            can_store = self._reaches_a_storing_member(node) and not self._names_full_hints(reply)
            spare = ANY if can_store else 1
            self.world.service.note("conditional write", node, began_s, reply.failure, spare=spare)
        return reply

    def _reaches_a_storing_member(self, name):
        """Whether a node, or one that it can reach, may act as a stand-in."""
        world = self.world
        node = world.machines[name].node
        if node is None or node.view.ring.placement is None:
            return False
        links = world.network.links_among(world.machines)
        cut = {frozenset((link.source, link.target)) for link in links if link.cut}
        return any(
            other.view.me in node.view.placement.staying_members
            and {name, other.view.me} not in cut
            for other in world.running_nodes()
        )

    def _names_full_hints(self, reply):
        """Whether a refusal blames the hints of a node, and these are indeed nearly full."""
        blamed = re.search(rb"no free space for hints on ([^:]+):", reply.body)
        names = re.findall(r"\w+", blamed[1].decode()) if blamed else []
        stores = [node.stores.hints for node in self.world.running_nodes() if node.view.me in names]
        return any(one.quota.bytes_max - one.total_bytes < RACE_BYTES_MAX for one in stores)

    def _any_node(self):
        return self.rng.choice(
            [node.view.me for node in self.world.running_nodes()] or self.world.names
        )

    def _is_agreed(self, since_s):
        """Whether each node has been sound or down for a while, and all know which."""
        world = self.world
        machines = [world.machines[name] for name in world.names]
        links = world.network.links_among(world.machines)
        running = [one for one in machines if one.node]
        return (
            all(one.changed_s <= since_s - SETTLED_S for one in (*world.machines.values(), *links))
            and not any(link.cut for link in links)
            and all(one.is_serving and not (one.is_paused or one.is_sick) for one in running)
            and all(one.lost_s <= since_s - REBUILT_S for one in running)
            and all(
                (world.peer_status(one.name, other.name) == "up") == bool(other.node)
                for one in running
                for other in machines
            )
        )
