"""Producers, and workers that move each job through two lists, as a reliable queue does.

lost        An acknowledged job is in one of the lists, unless a disk has been lost.
duplicated  No job is in two lists, or twice in one, in any atomic read of all lists.
"""

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.guarantees import PROGRAM_ROUND_TRIPS
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.engine.workload import Workload

LISTS = ("waiting", "running", "done")
READ_ALL = """
local jobs = {}
for _, name in ipairs(KEYS) do
  for _, job in ipairs(redis.call('lrange', name, 0, -1)) do jobs[#jobs + 1] = job end
end
return jobs
"""


class Jobs(Workload):
    name = "jobs"
    bucket_type = "redis"
    padding = OneOf("", "", "x" * 700)  # which makes the lists large collections

    async def set_up(self):
        self._acknowledged = set()

    async def step(self, _client):
        action = self.rng.choice(("push", "push", "take", "take", "finish", "audit"))
        if action == "push":
            job = f"{self.new_number()}{self.padding}"
            pushed = await self.redis(("RPUSH", "waiting", job), keys=LISTS[:1])
            if pushed.outcome is Outcome.ACKNOWLEDGED:
                self._acknowledged.add(job)
        elif action == "take":
            await self._run(("BLMOVE", "waiting", "running", "LEFT", "RIGHT", 0.2), LISTS[:2])
        elif action == "finish":
            await self._run(("RPOPLPUSH", "running", "done"), LISTS[1:])
        else:
            await self._audit()

    async def check(self):
        await self.insist(self._audit)

    async def _run(self, command, keys):
        return await self.redis(command, keys=keys, round_trips=PROGRAM_ROUND_TRIPS)

    async def _audit(self):
        acknowledged = set() if self.site.loses_data else set(self._acknowledged)
        replies = await self._run(("EVAL_RO", READ_ALL, len(LISTS), *LISTS), LISTS)
        if not replies.failure:
            [jobs] = replies
            if len(set(jobs)) < len(jobs):
                self.report("duplicated", "*", f"the lists have {[job[:4] for job in jobs]}")
            if missing := acknowledged.difference(jobs):
                self.report("lost", "*", f"no list has {sorted(job[:4] for job in missing)}")
        return replies
