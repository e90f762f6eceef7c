"""Producers and workers on job queues. Every job is pushed once, and has a name of its own.

lost job        an acknowledged push is popped in the end, unless a pop has an unknown outcome
popped twice    no job is popped twice
invented job    no job is popped whose push surely had no effect
out of turn     of two jobs that were pushed one after the other, the second is not popped first
id before data  the data that was sent before a push, in its pipeline or MULTI, is there
asleep          a blocking pop does not time out beside a job, wherever service is promised
gone            no job is popped for a client that had gone well before the push
"""

import asyncio
import math
from dataclasses import dataclass, field
from itertools import permutations

from dynamo.api.databases import DATABASES
from dynamo.api.pops import PopClient, Waiter
from dynamo.core.commands.pops import PopRequest, taken
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Pop
from dynamo.core.ids import Key
from dynamo.errors import DynamoError
from tests.simulation.features.clients import FeatureClients
from tests.simulation.support.checks import Outcome
from tests.simulation.support.process import ProcessDied
from tests.simulation.support.redis_clients import WAIT_S, Error
from tests.simulation.support.script_clients import evaluate

DATABASE = 4
PRODUCERS, WORKERS = 2, 3

JOBS_MAX = 24
"""Then a queue is given up for a new one, since each unknown outcome excuses a lost job."""

PROMPT_S = 1.5
"""For a wake-up or a pop."""

CALL = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


@dataclass
class QueuedJob:
    """Times are by the loop's clock; infinite for what has not happened."""

    name: str
    has_data: bool
    sent_s: float
    acknowledged_s: float = math.inf
    has_failed: bool = False
    pop_began_s: float = math.inf
    pop_ended_s: float = math.inf


@dataclass
class JudgedQueue:
    """`in_doubt` counts the jobs that pops with an unknown outcome may have taken."""

    name: str
    push: str
    pop: str
    jobs: dict = field(default_factory=dict)
    in_doubt: int = 0
    timeouts_s: list = field(default_factory=list)

    @property
    def key(self):
        return Key(*DATABASES[DATABASE], self.name.encode())


class ListClients(FeatureClients):
    """They use two queues at a time."""

    share = 0.5

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self._queues, self._in_use, self._now_s = {}, {}, world.loop.time
        self._ends = self.rng.choice([("RPUSH", "LPOP"), ("LPUSH", "RPOP")])
        options = plan.options
        self._is_punctual = not options.weather.spike_share and options.commit_s[1] < 0.1

    async def run(self, until_s):
        pause_s = self.rng.choice([0.15, 0.5, 2.0])
        await asyncio.gather(
            *[self.repeat(self._produce, until_s, pause_s) for _ in range(PRODUCERS)],
            *[self.repeat(self._work, until_s, 0.2) for _ in range(WORKERS)],
            self.repeat(self._wait_and_go, until_s, 1.0),
        )

    def _queue(self, slot):
        if slot not in self._in_use or len(self._in_use[slot].jobs) >= JOBS_MAX:
            queue = self._in_use[slot] = JudgedQueue(f"queue{len(self._queues)}", *self._ends)
            self._queues[queue.name] = queue
            self.keys.append(queue.key)
        return self._in_use[slot]

    async def _last_reply(self, kind, *commands, node=None):
        selected, *replies = await self.send(kind, f"SELECT {DATABASE}", *commands, node=node)
        return replies[-1] if selected == "OK" else selected

    async def _produce(self):
        queue = self._queue(self.rng.randrange(2))
        way = self.rng.choice(["alone", "several", "pipeline", "multi", "script"])
        count = self.rng.choice([2, 6]) if way == "several" else 1
        names = [f"{queue.name}-{len(queue.jobs) + at}" for at in range(count)]
        data, push = f"SET {names[0]} data", (queue.push, queue.name, *names)
        commands = {
            "pipeline": [data, push],
            "multi": ["MULTI", *self.rng.sample([data, push], 2), "EXEC"],
            "script": [data, evaluate(CALL, queue.name, queue.push, *names)],
        }.get(way, [push])
        jobs = [QueuedJob(name, data in commands, self._now_s()) for name in names]
        self.keys += [queue.key._replace(key=job.name.encode()) for job in jobs if job.has_data]
        queue.jobs.update(zip(names, jobs, strict=True))
        reply = await self._last_reply("push", *commands)
        for job in jobs:
            if isinstance(reply, Error):
                job.has_failed = reply.outcome is Outcome.FAILED
            else:
                job.acknowledged_s = self._now_s()

    async def _work(self):
        rng, began_s = self.rng, self._now_s()
        node, queues = rng.choice(self.world.names), [*map(self._queue, rng.sample([0, 1], 2))]
        blocks, count, first = rng.random() < 0.7, 1, queues[0]
        del queues[rng.choice([1, 2]) if blocks else 1 :]
        if blocks:
            names = [queue.name for queue in queues]
            command = (f"B{first.pop}", *names, str(wait_s := rng.choice([0.3, 3])))
        else:
            count = rng.choice([1, 1, 3])
            in_script = evaluate(CALL, first.name, first.pop, count)
            command = rng.choice([f"{first.pop} {first.name} {count}", in_script])
        reply = await self._last_reply("blocking pop" if blocks else "pop", command, node=node)
        if isinstance(reply, Error):
            for queue in queues:
                queue.in_doubt += count * (reply.outcome is Outcome.UNKNOWN)
        elif reply is not None:
            await self._popped(self._queues[reply.pop(0)] if blocks else first, reply, began_s)
        elif blocks and self._was_prompt(node, began_s):
            for queue in queues:
                queue.timeouts_s.append((began_s + wait_s, self._now_s()))

    async def _wait_and_go(self):
        queue, node, began_s = self._queue(0), self.rng.choice(self.world.names), self._now_s()
        pop, stays_s = Pop(Kind.LIST, 1, queue.pop == "RPOP"), self.rng.random()

        async def wait(api):
            client = PopClient(Waiter(), api.answer_memory(), 2.0, lambda: None)
            self.world.loop.call_later(stays_s, client.waiter.end)
            return await api.pops.pop(PopRequest([queue.key], Kind.LIST, pop, None, 5.0), client)

        if not self.world.machines[node].serving:
            return
        try:
            popped = await asyncio.wait_for(self.world.ask(node, wait), WAIT_S)
        except (DynamoError, ProcessDied, TimeoutError) as error:
            queue.in_doubt += not getattr(error, "definite", False)
            return
        for (text,) in taken(popped.outcome) if popped else ():
            is_late = queue.jobs[text.decode()].sent_s > began_s + stays_s + PROMPT_S
            if is_late and self._was_prompt(node, began_s):
                self.broken("gone", queue.name, f"{text} went to a client that had gone")
            await self._popped(queue, [text.decode()], began_s)

    def _was_prompt(self, node, since_s):
        return self._is_punctual and self.world.service.state(node, since_s, 1)

    async def _popped(self, queue, names, began_s):
        self.counts["jobs popped"] += len(names)
        jobs = [queue.jobs[name] for name in names]
        for job in jobs:
            if job.pop_ended_s < math.inf:
                self.broken("popped twice", queue.name, f"{job}, and at {self._now_s()}")
            job.pop_began_s, job.pop_ended_s = began_s, self._now_s()
        for job in jobs:
            if job.has_data and await self._last_reply("", f"GET {job.name}") is None:
                self.broken("id before data", queue.name, f"{job} has no data")

    async def judge(self):
        for queue in self._queues.values():
            await self._drain(queue)
            self._judge(queue)

    judge_collected = judge

    async def _drain(self, queue):
        for _ in range(20):
            began_s = self._now_s()
            reply = await self._last_reply("", f"{queue.pop} {queue.name} 4")
            if reply is None:
                return
            if isinstance(reply, Error):
                queue.in_doubt += 4 * (reply.outcome is Outcome.UNKNOWN)
                await asyncio.sleep(1)
            else:
                await self._popped(queue, reply, began_s)
        self.broken("service", queue.name, f"it cannot be emptied in the end: {reply}")

    def _judge(self, queue):
        jobs = queue.jobs.values()
        popped = [job for job in jobs if job.pop_ended_s < math.inf]
        missing = [job for job in jobs if job.acknowledged_s < math.inf == job.pop_ended_s]
        if len(missing) > queue.in_doubt:
            self.broken("lost job", queue.name, f"{missing}, with {queue.in_doubt} in doubt")
        for job in popped:
            if job.has_failed:
                self.broken("invented job", queue.name, str(job))
            for due_s, ended_s in queue.timeouts_s:
                if job.acknowledged_s + PROMPT_S < due_s and ended_s < job.pop_began_s:
                    self.broken("asleep", queue.name, f"a pop timed out at {due_s} beside {job}")
        for first, second in permutations(popped, 2):
            if first.acknowledged_s < second.sent_s and second.pop_ended_s < first.pop_began_s:
                self.broken("out of turn", queue.name, f"{second} overtook {first}")
