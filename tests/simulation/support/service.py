"""The least share of requests that a cluster must answer, wherever the manual promises service.

A store that refuses everything breaks no other rule. A request is *promised* if the node that is
asked is sound, no more machines are in trouble than its quorum can spare, and no fault has begun or
ended in the cluster for `SETTLED_S`. One cut link counts as one machine in trouble, and so does
one whose disk or network hangs or crawls. A link to another region is no part of a cluster.
While disks are short of space, only reads and removals are promised.
"""

import math
import statistics
from collections import Counter, defaultdict
from itertools import permutations

from chaos.simulation.world import World
from tests.simulation.support.checks import Violation
from tests.simulation.support.stalls import Stalls

SETTLED_S = 5.0
"""For nodes to notice a fault or its end, and for contested claims to be decided."""

REBUILT_S = 30.0
"""For a node that has lost its disk to count again."""

CLOCK_ERROR_MS_MAX = 1000

ANY = math.inf
"""What a sloppy quorum of one can spare."""

HEALTHY = "a healthy cluster"
DEGRADED = "a cluster with a node in trouble"

SHARE_MIN = 0.95
UNLUCKY_MAX = 1
"""One request may meet a spike of latency, however few there are."""


class JudgedWorld(World):
    """A world whose `service` notes what clients were promised, and whether they got it.

    Its `stalls` note where a node has waited for its disk on the event loop.
    """

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.service = Service(self)
        self.stalls = Stalls(self)


class Service:
    """The promised requests of one cluster."""

    def __init__(self, world):
        self._world = world
        self._promised = Counter()
        self._unanswered = defaultdict(list)
        self._short_until_s = -math.inf

    @property
    def disks_keep_up(self):
        """Whether a write that queues behind one commit always finishes before it times out."""
        options = self._world.options
        return 2 * options.commit_s[1] < options.settings.replica_timeout_s

    @property
    def counts(self):
        """How many were promised, by the state of the cluster."""
        return Counter(f"promised in {state}" for _, state in self._promised.elements())

    def note_short_disks(self, lasts_s):
        """Some disks have little or no free space from now on."""
        self._short_until_s = max(self._short_until_s, self._world.loop.time() + lasts_s)

    def note(self, kind, node, began_s, failure, *, spare=1, needs_space=True):
        """A request has ended just now.

        Args:
            kind: each has its own share, so that frequent requests do not hide rare ones.
            node: that was asked.
            began_s: by the loop's clock.
            failure: why it was not answered; false if it was.
            spare: how many machines its quorum can do without.
            needs_space: it may add data.
        """
        if state := self.state(node, began_s, spare, needs_space=needs_space):
            self._promised[kind, state] += 1
            if failure:
                self._unanswered[kind, state].append(f"at {node}, {began_s:.3f} s: {failure}")

    def state(self, node, since_s, spare, *, needs_space=True):
        """`HEALTHY` or `DEGRADED` if a node has had to serve since then; otherwise None."""
        world = self._world
        if needs_space and self._short_until_s > since_s - SETTLED_S:
            return None
        links = world.network.links_among(world.machines)
        if any(part.changed_s > since_s - SETTLED_S for part in (*world.machines.values(), *links)):
            return None
        troubled = self._troubled()
        cut = {(link.source, link.target) for link in links if link.cut}
        if node in troubled:
            return None
        if spare != ANY:
            for name in set(world.machines) - troubled - {node}:
                ways = {way for way in permutations(world.names, 2) if name in way}
                troubled |= {name} if ways <= cut else set()
            if spare and not troubled and len(set(map(frozenset, cut))) == 1:
                return DEGRADED  # one cut link stops nothing
            # With any other cut, nodes disagree about who is down.
            if len(troubled) > spare or any(map(troubled.isdisjoint, cut)):
                return None
        return DEGRADED if troubled or cut else HEALTHY

    def _troubled(self):
        machines = self._world.machines.values()
        now_s = self._world.loop.time()
        skew_ms = statistics.median(machine.skew_ms for machine in machines)
        return {
            machine.name
            for machine in machines
            if not machine.is_serving
            or machine.is_paused
            or machine.is_sick
            or machine.disk.full
            or machine.lost_s > now_s - REBUILT_S
            or abs(machine.skew_ms - skew_ms) > CLOCK_ERROR_MS_MAX
        }

    def broken_rules(self, *, has_spikes=True):
        """Without spikes of latency, a healthy cluster has to answer every request."""
        violations = []
        for (kind, state), failures in self._unanswered.items():
            promised = self._promised[kind, state]
            allowed = UNLUCKY_MAX + (1 - SHARE_MIN) * promised
            if len(failures) > (allowed if has_spikes or state == DEGRADED else 0):
                text = f"{state} has failed {len(failures)} of {promised}, first {failures[0]}"
                violations.append(Violation(rule="service", key=kind, text=text))
        return violations
