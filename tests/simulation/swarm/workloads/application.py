"""The base class of Redis applications whose clients run in every region.

Their database is shared if there are several regions. Otherwise it is ordered or, in some seeds,
has quorums of one. `checkers/knowledge.py` bounds what each reply must and may reflect.
"""

import asyncio
import shlex

from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import WAIT_S
from tests.simulation.swarm.checkers.knowledge import Request
from tests.simulation.swarm.engine.guarantees import Needs
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.workload import Workload

LOOSE = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
"""The properties that the manual recommends for a cache."""

FULL_SPEED_S = 24.0
"""Clients slow down only in a round that outlasts the longest outage."""


class Application(Workload):
    """Subclasses implement `run` instead of `step`.

    Attributes:
        is_loose: whether the database answers on both sides of a partition.
        claims, deletes: the options with which it is shared.
    """

    bucket_type = "redis"
    is_loose = OneOf(False, False, True, True, True)
    claims = OneOf("eu", "us", "each", "each")
    deletes = OneOf("lose", "lose", "lose", "win")

    def __init__(self, site):
        super().__init__(site)
        self.has_regions = "regions" in site.plan.names
        self.is_loose &= not (self.has_regions or site.loses_data)
        if self.is_loose:
            self.properties = LOOSE
        if not self.has_regions:
            self.deletes = "lose"
        self.shares = {self.bucket: {"claims": self.claims, "deletes": self.deletes}}

    @property
    def locations(self):
        if self.is_loose:
            return self.site.entry_nodes
        return [world.options.prefix for world in self.site.worlds]

    @property
    def is_over(self):
        return self.site.round.has_ended.is_set()

    def any_location(self):
        return self.rng.choice(self.locations)

    async def ask(self, location, *commands, needs_majority=False, **terms):
        """Send lines, or tuples of words. The reply is that to the last command."""
        site = self.site
        commands = [shlex.split(line) if isinstance(line, str) else line for line in commands]
        node = location
        if not self.is_loose:
            node = self.rng.choice(site.entry_nodes_of(site.region(location)))
        began_s = site.now_s()
        replies = await self.redis(
            *commands,
            keys={key for words in commands for key in _keys_of(words)},
            node=node,
            needs=Needs.ONE_NODE if self.is_loose and not needs_majority else Needs.MAJORITY,
            **terms,
        )
        return Request(
            text="; ".join(" ".join(word[:20] for word in words) for words in commands),
            location=location,
            node=node,
            began_s=began_s,
            ended_s=site.now_s() + (WAIT_S if replies.outcome is Outcome.UNKNOWN else 0),
            skew_s=site.world_of(node).machines[node].skew_ms / 1000,
            has_majority=not self.is_loose,
            reply=replies[-1],
        )

    async def read_everywhere(self, command):
        """A final read, on which all locations must agree. The list is empty if it fails."""
        reads = [await self.ask(location, command) for location in self.locations]
        if not all(read.is_acknowledged and read.reply == reads[0].reply for read in reads):
            self.report("answers", "*", ", and ".join(map(str, reads)))
        return [read for read in reads[:1] if read.is_acknowledged]

    def may_know(self, request, earlier):
        return request.may_know(earlier, self.site.fault_steps)

    async def repeat(self, pause_s, step, *arguments):
        """Take one step after the other until the round ends."""
        while not self.is_over:
            await step(*arguments)
            slowdown = self.site.round.slowdown(self.site.now_s() - FULL_SPEED_S)
            await self.pause(pause_s * slowdown)

    async def spawn(self, pause_s, story):
        """Begin stories, each with its own key, without waiting for the previous one to end."""

        async def begin():
            stories.create_task(story(f"k{self.new_number()}"))

        async with asyncio.TaskGroup() as stories:
            await self.repeat(pause_s, begin)

    async def pause(self, mean_s):
        await asyncio.sleep(self.rng.uniform(0, 2 * mean_s))


def _keys_of(words):
    if words[0] == "EVAL":
        return words[3:4]
    return words[1:] if words[0] in ("MGET", "EXISTS") else words[1:2]
