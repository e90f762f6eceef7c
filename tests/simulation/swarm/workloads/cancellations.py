"""Clients that react to an unknown outcome as the manual advises.

cancelled  Once a DEL of its key is acknowledged, a command can no longer take effect.
abandoned  Without a fault, a client that waits for 5 s learns of every commit. With redis-py's
           default options, it would otherwise send the transaction again.
"""

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.workload import Workload

CLIENT_TIMEOUT_S = 5.0

LARGE_ROUND_TRIPS = 20
"""Three for a slot, one to validate, and four for each of: the first 128 locks, the other locks,
the commit and the apply. Unlike other clients, this one does not wait for a transaction's overtime.
"""


class Cancellations(Workload):
    """Each MULTI creates a job and increments a busy counter."""

    name = "cancellations"
    bucket_type = "redis"
    clients = 4
    pause_s = 0.7

    async def set_up(self):
        self._cancelled = []

    async def step(self, _client):
        job = f"job{self.new_number()}"
        commands = [("MULTI",), ("INCR", "jobs"), ("RPUSH", job, "work"), ("EXEC",)]
        replies = await self.redis(*commands, keys=["jobs", job])
        # Without a reply, the MULTI may not even have reached its node yet.
        if replies.outcome is Outcome.UNKNOWN and "no reply" not in replies[-1]:
            deletion = await self.redis(("DEL", job), keys=[job])
            if not deletion.failure:
                self._cancelled.append(job)

    async def check(self):
        for job in self._cancelled:
            self.count("cancelled")
            if await self.insist(lambda job=job: self.redis(("EXISTS", job), keys=[job])) != [0]:
                self.report("cancelled", job, "the MULTI has taken effect after the DEL")


class LargeTransactions(Workload):
    """One MULTI increments hundreds of counters, in a round without a fault if there is one."""

    name = "large-transactions"
    weight = 0.3
    bucket_type = "redis"
    key_counts = (100, 400, 900)
    _outcome = None

    async def run(self):
        has_calm_round = any(not each.faults for each in self.site.plan.rounds)
        if self._outcome is not None or (has_calm_round and self.site.round.faults):
            return
        self._keys = [f"k{number}" for number in range(self.rng.choice(self.key_counts))]
        commands = [("MULTI",), *(("INCR", key) for key in self._keys), ("EXEC",)]
        replies = await self.redis(
            *commands, keys=self._keys, wait_s=CLIENT_TIMEOUT_S, round_trips=LARGE_ROUND_TRIPS
        )
        self._outcome = replies.outcome
        self._is_abandoned = has_calm_round and "no reply" in replies.failure

    async def check(self):
        if self._outcome is None:
            return
        found = set()
        for key in self.rng.sample(self._keys, 8):
            found.update(await self.insist(lambda key=key: self.redis(("GET", key), keys=[key])))
        allowed = {Outcome.ACKNOWLEDGED: [{"1"}], Outcome.FAILED: [{None}]}
        if found not in allowed.get(self._outcome, [{"1"}, {None}]):
            self.report("atomic", "*", f"after {self._outcome}, the counters are {found}")
        elif self._is_abandoned and found == {"1"}:
            self.report("abandoned", "*", "the MULTI has committed without a reply")
