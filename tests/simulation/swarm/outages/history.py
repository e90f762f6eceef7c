"""The requests and replies of Redis clients during long outages, and what they imply.

Clients run at a *site*: a region, or one node of a loose database. `must_know` and `may_know` are
the lower and upper bounds on the requests that a node had seen when it replied. Violations are
reported only on the basis of these bounds.
"""

import math
from collections import Counter
from dataclasses import dataclass

from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.redis_clients import WAIT_S, Error, send
from tests.simulation.support.service import ANY

ERROR_S = 0.1
"""By how much the nodes of one region may disagree about the time."""


@dataclass(frozen=True, slots=True, eq=False)
class Request:
    """One command or MULTI.

    Attributes:
        ended_s: if the outcome is unknown, when no node can begin it any more.
        skew_s: how much the clock of its node is fast.
    """

    text: str
    site: str
    node: str
    began_s: float
    ended_s: float
    skew_s: float
    reply: object

    @property
    def outcome(self):
        return self.reply.outcome if isinstance(self.reply, Error) else Outcome.ACKNOWLEDGED

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def may_count(self):
        return self.outcome is not Outcome.FAILED

    def is_before_by_clocks(self, other):
        return self.ended_s + self.skew_s + ERROR_S < other.began_s + other.skew_s

    def __str__(self):
        times = f"{self.began_s:.3f} to {self.ended_s:.3f} s"
        return f"{self.text} at {self.node} ({times}): {self.reply!r:.200}"


@dataclass(slots=True)
class Outage:
    """A time with a fault. If it is a cut, no byte passes between `side` and the other nodes."""

    began_s: float
    side: frozenset = frozenset()
    ended_s: float = math.inf


class History:
    """Sends the requests of all applications.

    Attributes:
        outages: all that have begun.
        short_until_s: until then the clients may have filled the disks, so that writes can fail.
    """

    def __init__(self, globe, plan):
        self.globe, self.plan, self.now_s = globe, plan, globe.loop.time
        self.sites = [*globe.worlds["eu"].names] if plan.is_loose else [*plan.nodes]
        self.outages, self.violations, self.counts = [], [], Counter()
        self.short_until_s = -math.inf
        self._rng = self.rng("nodes")

    def rng(self, label):
        return self.globe.worlds["eu"].rng(label)

    async def ask(self, kind, site, *commands, needs_majority=False, needs_space=True):
        """Send commands to a node of a site that serves. The reply is that to the last one.

        `kind` is that of `Service.note`.
        """
        world = self.globe.world_of(site)
        names = [site] if self.plan.is_loose else world.names
        node = self._rng.choice([one for one in names if world.machines[one].is_serving] or names)
        began_s = self.now_s()
        *_, reply = await send(world, node, *commands)
        failure = isinstance(reply, Error) and reply
        is_short = began_s <= self.short_until_s or (self.plan.may_fill_up and self.outages)
        if kind and not (is_short and needs_space):
            spare = ANY if self.plan.is_loose and not needs_majority else 1
            world.service.note(kind, node, began_s, failure, spare=spare)
        is_unknown = failure and failure.outcome is Outcome.UNKNOWN
        request = Request(
            "; ".join(map(_text, commands)),
            site,
            node,
            began_s,
            self.now_s() + WAIT_S * bool(is_unknown),
            world.machines[node].skew_ms / 1000,
            reply,
        )
        self.counts[f"requests of {kind} {request.outcome.value}"] += 1
        world.trace.note_readable_event(str(request))
        return request

    async def last_reads(self, *commands):
        """What each site answers in the end."""
        reads = [await self.ask("last reads", site, *commands) for site in self.sites]
        if not all(read.is_acknowledged and read.reply == reads[0].reply for read in reads):
            self.broken("answers", ", and ".join(map(str, reads)))
        return [read for read in reads[:1] if read.is_acknowledged]

    def must_know(self, request, earlier):
        """Whether the majority that answers a request has met that of an earlier one."""
        is_before = earlier.is_acknowledged and earlier.ended_s < request.began_s
        return is_before and earlier.site == request.site and not self.plan.is_loose

    def may_know(self, request, earlier):
        """Whether word of another request can have reached the node of this one in time."""
        return (
            earlier.may_count
            and earlier.began_s <= request.ended_s
            and not any(
                (earlier.node in cut.side) != (request.node in cut.side)
                and cut.began_s <= earlier.began_s
                and request.ended_s <= cut.ended_s
                for cut in self.outages
            )
        )

    def is_calm(self, began_s, ended_s):
        """Whether no outage has touched this time."""
        return not any(one.began_s <= ended_s and began_s <= one.ended_s for one in self.outages)

    def broken(self, rule, text, key="*"):
        """Keep the first violation of each rule."""
        if all(one.rule != rule for one in self.violations):
            self.violations.append(Violation(rule=rule, key=key, text=text))


def _text(command):
    return command if isinstance(command, str) else " ".join(word[:20] for word in command)
