"""Transactions that read and append to lists. Their history must be strictly serializable."""

import json

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.checkers import list_append
from tests.simulation.swarm.checkers.list_append import Append, Read, Transaction
from tests.simulation.swarm.engine.guarantees import PROGRAM_ROUND_TRIPS
from tests.simulation.swarm.engine.workload import Workload

KEYS = 4
TRANSACTIONS_PER_KEY = 8
"""After this many, the oldest key gives way to a new one, so that lists stay short."""


class _Appends(Workload):
    async def set_up(self):
        self._history = []
        self._used = {}
        self._step_count = 0

    async def step(self, _client):
        self._step_count += 1
        first = self._step_count // TRANSACTIONS_PER_KEY
        keys = [f"k{first + self.rng.randrange(KEYS)}" for _ in range(self.rng.randint(1, 4))]
        self._used.update(dict.fromkeys(keys))
        append_share = self.rng.choice((0, 0.6, 0.6, 1))
        elements = [self.new_number() if self.rng.random() < append_share else None for _ in keys]
        await self.transact(list(zip(keys, elements, strict=True)))

    def record(self, steps, began_s, outcome):
        self._history.append(Transaction(tuple(steps), began_s, self.site.now_s(), outcome))

    async def check(self):
        # The first pass may reveal a commit, all of whose appends the second pass must then find.
        for key in [*self._used, *self._used]:
            await self.insist(lambda key=key: self.read(key))
        self.site.violations += list_append.check(self._history)


class RedisAppends(_Appends):
    """RPUSH and LRANGE, in a MULTI if there are several."""

    name = "redis-appends"
    bucket_type = "redis"

    async def read(self, key):
        return await self.transact([(key, None)])

    async def transact(self, wanted):
        commands = [("RPUSH", key, new) if new else ("LRANGE", key, 0, -1) for key, new in wanted]
        if len(wanted) > 1:
            commands = [("MULTI",), *commands, ("EXEC",)]
        began_s = self.site.now_s()
        replies = await self.redis(*commands, keys=[key for key, _ in wanted])
        steps = [Append(key, new) for key, new in wanted if new]
        if replies.outcome is Outcome.ACKNOWLEDGED:
            results = replies[-1] if len(wanted) > 1 else replies
            steps = [
                Append(key, new) if new else Read(key, tuple(map(int, result)))
                for (key, new), result in zip(wanted, results, strict=True)
            ]
        self.record(steps, began_s, replies.outcome)
        return replies


class ScriptAppends(RedisAppends):
    """The same in one script, which declares only some of its keys.

    It appends by rewriting the whole list, so an element is lost if its read was not protected.
    """

    name = "script-appends"
    SOURCE = """
    local lists = {}
    for at = 1, #ARGV, 2 do
      local list = redis.call('lrange', ARGV[at], 0, -1)
      if ARGV[at + 1] ~= '0' then
        list[#list + 1] = ARGV[at + 1]
        redis.call('del', ARGV[at])
        redis.call('rpush', ARGV[at], unpack(list))
      end
      lists[#lists + 1] = list
    end
    return lists
    """

    async def read(self, key):
        return await super().transact([(key, None)])

    async def transact(self, wanted):
        keys = list(dict(wanted))
        declared = keys[: self.rng.randint(0, len(keys))]
        arguments = [word for key, new in wanted for word in (key, new or 0)]
        began_s = self.site.now_s()
        replies = await self.redis(
            ("EVAL", self.SOURCE, len(declared), *declared, *arguments),
            keys=keys,
            is_transaction=True,
            round_trips=PROGRAM_ROUND_TRIPS,
        )
        steps = [Append(key, new) for key, new in wanted if new]
        if replies.outcome is Outcome.ACKNOWLEDGED:
            steps = []
            for (key, new), elements in zip(wanted, replies[0], strict=True):
                steps += [Append(key, new)] if new else []
                steps.append(Read(key, tuple(map(int, elements))))
        self.record(steps, began_s, replies.outcome)


class HttpAppends(_Appends):
    """Reads each key, and then sends `POST /transactions` with the contexts as conditions."""

    name = "http-appends"
    bucket_type = "consistent"

    async def read(self, key):
        began_s = self.site.now_s()
        response = await self.http("GET", f"keys/{key}/versions", keys=[key])
        if not response.failure:
            self.record([Read(key, _elements_in(response))], began_s, Outcome.ACKNOWLEDGED)
        return response

    async def transact(self, wanted):
        steps = []
        entries = []
        for key, new in dict(wanted).items():
            if (response := await self.read(key)).failure:
                return
            steps.append(Read(key, elements := _elements_in(response)))
            entry = self.entry(key, context=response.json["context"])
            if new:
                steps.append(Append(key, new))
            entries.append(
                entry | ({"value": json.dumps([*elements, new])} if new else {"action": "check"})
            )
        began_s = self.site.now_s()
        response = await self.http("POST", "/transactions", {"keys": entries}, keys=dict(wanted))
        self.record(steps, began_s, Outcome.FAILED if response.status == 412 else response.outcome)


def _elements_in(response):
    return tuple(element for value in response.values for element in json.loads(value))
