"""Producers and blocking workers on the lists among the shared keys.

Their pushes and pops enter the histories, which show any job that is lost, repeated or out of turn.

id before data  the data that was sent before a push, in its pipeline or MULTI, is there, unless
                its write has failed in an ordered pipeline, whose commands fail by themselves
asleep          a blocking pop does not time out beside a job, wherever service is promised
gone            no job is popped for a client that had gone well before the push
"""

import asyncio

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import Pop
from dynamo.features.redis.api.pops import BlockedPop, PopClient
from dynamo.features.redis.api.services import RedisServices
from dynamo.features.redis.rules.pops import PopRequest, popped_items
from tests.simulation.support.redis_clients import Error, answer_of
from tests.simulation.swarm.cluster.script_clients import evaluate
from tests.simulation.swarm.ordering.keys import PLAIN_READS
from tests.simulation.swarm.ordering.operations import POPS

PRODUCERS, WORKERS = 2, 3

PROMPT_S = 1.5
"""For a wake-up or a pop."""

CALL = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"


class QueueClients:
    """They work beside some `KeyClients`."""

    def __init__(self, clients):
        self._clients, self._world, self._rng = clients, clients.world, clients.rng
        self._data = {}
        self._is_data_owed = {}

    def steps(self):
        """What to repeat, each with its mean pause."""
        if not (self._clients.plan.keys.has_workers and self._queues()):
            return []
        producer = self._produce, self._rng.choice([0.15, 0.5, 2.0])
        return [*[producer] * PRODUCERS, *[(self._work, 0.3)] * WORKERS, (self._wait_and_go, 1.0)]

    def _queues(self):
        queues = [key for key in self._clients.in_use() if key.kinds[0] in POPS]
        return self._rng.sample(queues, len(queues))

    async def _produce(self):
        clients, queue = self._clients, self._queues()[0]
        one = queue.begin(clients.any_node(), queue.kinds[0], members=1)
        name = self._data[queue, one.bit] = clients.spare_name(queue)
        data, [push] = f"SET {name} data", one.lines(queue.name)
        ways = [[data, push], [data, evaluate(CALL, queue.name, one.kind, *one.bit)]]
        if queue.database == PLAIN_READS:  # it has `independent_keys`
            ways.insert(1, ["MULTI", *self._rng.sample([data, push], 2), "EXEC"])
        lines = self._rng.choice(ways)
        is_owed = self._is_data_owed[name] = asyncio.get_running_loop().create_future()
        select = f"SELECT {queue.database}"
        selected, *replies = await clients.send(None, select, *lines, node=one.node)
        is_owed.set_result(queue.database == PLAIN_READS or not isinstance(replies[0], Error))
        reply = replies[-1] if selected == "OK" else selected
        queue.end(one, reply[lines.index(push) - 1] if isinstance(reply, list) else reply)

    async def _work(self):
        clients, [first, *others] = self._clients, self._queues()
        node, kind = clients.any_node(), POPS[first.kinds[0]]
        if self._rng.random() < 0.2:
            one = first.begin(node, kind, expected=self._rng.choice([1, 3]))
            script = evaluate(CALL, first.name, kind, one.expected)
            await self._popped(first, one, await clients.last_reply(first, node, script))
            return
        others = [queue for queue in others if queue.database == first.database]
        queues, wait_s = [first, *others[: self._rng.randrange(2)]], self._rng.choice([0.3, 3])
        pops = {queue: queue.begin(node, kind, expected=1) for queue in queues}
        names = [queue.name for queue in queues]
        reply = await clients.last_reply(first, node, (f"b{kind}", *names, str(wait_s)))
        for queue, one in pops.items():
            if isinstance(reply, Error):
                queue.end(one, reply)
            elif reply and reply[0] == queue.name:
                await self._popped(queue, one, reply[1:])
            else:
                queue.withdraw(one)
                if reply is None and clients.was_prompt(node, one.sent_s):
                    queue.observe("timeout", one.began_s + wait_s - PROMPT_S, 0)

    async def _wait_and_go(self):
        clients, queue, stays_s = self._clients, self._queues()[0], self._rng.random()
        one = queue.begin(clients.any_node(), POPS[queue.kinds[0]], expected=1)
        request = PopRequest([queue.key], Kind.LIST, Pop(Kind.LIST, 1, one.kind == "rpop"), None, 5)

        async def wait(api):
            client = PopClient(BlockedPop(), api.new_answer_memory(), 2.0, lambda: None)
            self._world.loop.call_later(stays_s, client.waiter.end)
            popped = await api.installed[RedisServices].pops.pop(request, client)
            return popped and [text.decode() for (text,) in popped_items(popped.outcome)]

        reply = await answer_of(self._world, one.node, wait)
        if not reply or str(reply).startswith("TRYAGAIN"):  # as it may be once the client has gone
            queue.withdraw(one)
            return
        await self._popped(queue, one, reply)
        for push in queue.history if one.reply and clients.was_prompt(one.node, one.sent_s) else ():
            if one.reply[0] in (push.bit or ()) and push.sent_s > one.sent_s + stays_s + PROMPT_S:
                clients.broken("gone", queue.name, f"{push} went to a client that had gone")

    async def _popped(self, queue, one, reply):
        clients = self._clients
        queue.end(one, reply)
        for job in () if clients.plan.keys.may_drop_keys else one.reply or ():
            name = self._data.get((queue, (job,)))
            is_missing = name and await clients.last_reply(queue, None, f"GET {name}") is None
            if is_missing and await self._is_data_owed[name]:
                clients.broken("id before data", queue.name, f"{one} has no data")
