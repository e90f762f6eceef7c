"""Counters, hashes, locks and TTLs stay right during and after a rolling upgrade."""

import asyncio
import itertools
import time
from collections import Counter

import pytest
from redis import RedisError
from redis.asyncio import Redis

from tests.support.processes import eventually, free_base_port
from tests.support.releases import (
    BAD_LOG,
    NEW,
    Node,
    upgrade,
    wait_until_connected,
)

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(900)]

LONG_S = 3600
ERROR = "an error"


class Writer:
    """Writes through the nodes in turn, and knows what each key may hold."""

    def __init__(self, ports):
        self.clients = [Redis(port=port, host="127.0.0.1", retry=None) for port in ports]
        self.sent, self.acknowledged = Counter(), Counter()
        self.rounds, self.wrong = [], []
        self.is_stopped = False  # redis-py can swallow a cancellation

    async def run(self):
        for number in itertools.takewhile(lambda _: not self.is_stopped, itertools.count()):
            one, other = (self.clients[(number + step) % 3] for step in (0, 1))
            try:
                await self._round(number, one, other)
            except RedisError:
                await asyncio.sleep(0.05)
            else:
                self.rounds.append(number)

    async def _round(self, number, one, other):
        for name, increment in ("count", one.incr), ("hash", lambda key: other.hincrby(key, "n")):
            self.sent[name] += 1
            await increment(name)
            self.acknowledged[name] += 1
        await one.hset("hash", f"f{number}", number)
        await other.expire("hash", LONG_S)
        await one.set(f"long{number}", number, ex=LONG_S)
        await other.incr(f"long{number}")
        await other.set(f"short{number}", number, px=50)
        won = [
            await client.set(f"lease{number}", at, nx=True, ex=LONG_S)
            for at, client in enumerate((one, other))
        ]
        if won != [True, None]:
            self.wrong.append((number, won))

    async def goes_on(self):
        wanted = len(self.rounds) + 20

        async def has_written():
            return len(self.rounds) >= wanted

        await eventually(has_written, within_s=60, what="twenty further rounds")

    async def check(self, client, began_s):
        counted = {"count": await client.get("count"), "hash": await client.hget("hash", "n")}
        for name, number in counted.items():
            assert self.acknowledged[name] <= int(number) <= self.sent[name]
        fields = await client.hgetall("hash")
        for number in self.rounds:
            names = [f"{kind}{number}" for kind in ("long", "short", "lease")]
            assert await client.mget(names) == [b"%d" % (number + 1), None, b"0"]
            assert fields[b"f%d" % number] == b"%d" % number
            for name in "hash", names[0], names[2]:
                assert LONG_S - (time.monotonic() - began_s) - 1 < await client.ttl(name) <= LONG_S


class Rivals:
    """Clients of all three nodes race for one lock, and draw numbers from one counter.

    They go on while a node is down. They also try a lock that is held from the start to the end.
    """

    def __init__(self, clients):
        self.clients = clients
        self.winners, self.numbers, self.stolen = [], [], []
        self.is_stopped = False

    async def run(self):
        assert await self.clients[0].set("held", "first", nx=True, ex=LONG_S)
        lock = 0
        while not self.is_stopped:
            self.numbers += await self._each("INCR", "tickets")
            self.stolen += await self._each("SET", "held", "later", "NX")
            won = await self._each("SET", f"lock{lock}", "mine", "NX", "EX", LONG_S)
            self.winners.append(won.count(True))
            # After an error the lock may be taken or released at any time, so it is given up.
            if ERROR in won or ERROR in await self._each("DEL", f"lock{lock}"):
                lock += 1
                await asyncio.sleep(0.05)

    async def _each(self, *words):
        async def reply(client):
            try:
                return await client.execute_command(*words)
            except RedisError:
                return ERROR

        return await asyncio.gather(*map(reply, self.clients))

    async def goes_on(self):
        wanted = sum(self.winners) + 10

        async def has_locked():
            return sum(self.winners) >= wanted

        await eventually(has_locked, within_s=60, what="ten further locks")

    async def check(self):
        assert max(self.winners) == 1
        assert True not in self.stolen
        assert await self._each("GET", "held") == [b"first"] * 3
        counted = int(await self.clients[0].get("tickets"))
        assert len(self.numbers) - self.numbers.count(ERROR) <= counted <= len(self.numbers)
        # With all nodes up, a lock has exactly one winner, and each number is drawn once.
        assert self.winners[-5:] == [1] * 5
        assert set(self.numbers[-15:]) == set(range(counted - 14, counted + 1))


async def test_redis_keys_stay_correct_during_rolling_upgrade(old, tmp_path):
    base_port = free_base_port(9)
    nodes, ports = (
        [Node(tmp_path, base_port, n) for n in range(3)],
        range(base_port + 6, base_port + 9),
    )
    for node, port in zip(nodes, ports, strict=True):
        node.settings.write_text(f"{node.settings.read_text()}redis_port = {port}\n")
    writer, began_s = Writer(ports), time.monotonic()
    rivals = Rivals(writer.clients)
    try:
        await asyncio.gather(*(node.start(old) for node in nodes))
        await wait_until_connected(nodes)
        writing = asyncio.gather(writer.run(), rivals.run())
        for node, program in [*((node, NEW) for node in nodes), (nodes[0], old), (nodes[0], NEW)]:
            await asyncio.gather(writer.goes_on(), rivals.goes_on())
            await node.stop()
            await rivals.goes_on()
            await node.start(program)
            await wait_until_connected(nodes)
        assert await upgrade(nodes[1]) == (0, "")
        await writer.goes_on()
        await rivals.goes_on()
        writer.is_stopped = rivals.is_stopped = True
        await writing
        await rivals.check()
        await eventually(lambda: gone(writer), within_s=5, what="the last short TTL is over")
        await writer.check(writer.clients[2], began_s)
    finally:
        writer.is_stopped = rivals.is_stopped = True
        await asyncio.gather(*(client.aclose() for client in writer.clients))
        await asyncio.gather(*(node.stop() for node in nodes))
    assert writer.wrong == []
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]


async def gone(writer):
    return not await writer.clients[0].exists(f"short{writer.rounds[-1]}")
