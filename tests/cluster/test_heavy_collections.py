"""No request on a collection of 400 MB takes more memory, or a longer turn, than the manual says.

A real node runs under the 1 GiB of `config/kubernetes.yaml`. Only `--thorough` has the full size,
and `-s` prints what each request costs.
"""

import asyncio
import json
import os
import resource
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dynamo.features.redis.server.commands.table import COMMANDS
from dynamo.local.cluster import LocalCluster
from tests.conformance.unharmed import private_bytes, require_unharmed
from tests.search import sized
from tests.support import http_client as http
from tests.support.processes import eventually, free_base_port
from tests.support.redis_client import CLOSED, Error, connected
from tests.support.routes import ROUTES
from tests.unit.bounds.redis_requests import example

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

LIMIT_BYTES = 2**30
MEMORY_BYTES_MAX = 500 * 10**6
STALL_S_MAX = 3.0
"""As docs/redis/limits.md states it."""

KEY_BYTES = sized(40_000, thorough=400 * 10**6)
MEMBER_BYTES = sized([1000], thorough=[100_000, 8 * 10**6])
REPEATS = sized(3, thorough=2000)

SCRIPT = b"for i = 1, %d do redis.call(unpack(ARGV)) end" % REPEATS

# The key is named 1, as in `example`. ALL, HALF and FIT count all members, nearly half of them, and
# those that just fit one answer. NAMES are the fields of the hash, and new names in other kinds.
# Commands that are not listed have no greedy arguments.
GREEDY = {
    "list": """lrange 1 0 -1; lrange 1 0 FIT; lpos 1 SAME COUNT 0; lpos 1 x RANK -1
        linsert 1 BEFORE x y; lrem 1 0 x; lmove 1 1 LEFT RIGHT; blmove 1 1 LEFT RIGHT 1
        lpop 1 ALL; rpop 1 ALL; lpop 1 FIT; lmpop 1 1 LEFT COUNT ALL; blmpop 1 1 1 LEFT COUNT ALL
        lrem 1 0 SAME; ltrim 1 16 -1; ltrim 1 HALF -1; rpush 1 NAMES; ltrim 1 0 HALF""",
    "hash": """hmget 1 NAMES; hscan 1 0 COUNT ALL; hrandfield 1 -ALL WITHVALUES
        hrandfield 1 FIT WITHVALUES; hdel 1 NAMES; hset 1 PAIRS""",
    "set": """smismember 1 NAMES; sscan 1 0 COUNT ALL MATCH *x*y; srandmember 1 -ALL
        srandmember 1 FIT; sunion 1 1 2; sinter 1 2; sdiff 2 1; srem 1 NAMES
        sunionstore 3 1 2; sinterstore 3 1 2; zunionstore 3 2 1 2; zdiffstore 3 2 1 2
        spop 1 ALL; spop 1 HALF; spop 1 FIT; sadd 1 NAMES""",
    "zset": """zrange 1 0 -1; zrevrange 1 0 FIT; zrangebyscore 1 -inf inf; zrangebylex 1 [0 [9
        zrevrangebyscore 1 inf -inf; zrevrangebylex 1 + -; zlexcount 1 [0 [9; zmscore 1 NAMES
        zunionstore 3 2 1 2; zinterstore 3 2 1 1; zdiff 2 1 2
        zscan 1 0 COUNT ALL; zrandmember 1 -ALL; zrem 1 NAMES
        zpopmin 1 ALL; zpopmax 1 FIT; zmpop 1 1 MIN COUNT ALL; bzmpop 1 1 1 MAX COUNT ALL
        zremrangebyrank 1 0 8; zremrangebyrank 1 0 15; zremrangebyrank 1 0 HALF
        zadd 1 PAIRS; zremrangebyscore 1 1 inf""",
}
REPEATED = {
    "list": "lrange 1 0 -1; lpos 1 SAME COUNT 0; lmove 1 1 LEFT RIGHT; ltrim 1 5 -1",
    "hash": "hmget 1 NAMES; hscan 1 0 COUNT ALL; hsetnx 1 2 x",
    "set": "srandmember 1 -ALL; smismember 1 NAMES; spop 1 5",
    "zset": "zlexcount 1 [0 [9; zpopmin 1; zremrangebyrank 1 0 4",
}
OF_ANY_KIND = """copy 1 3 REPLACE; rename 1 3; rename 1 1; memory usage 1; scan 0 TYPE set; keys *
    expire 1 9999"""
SIZE = {"list": "llen", "hash": "hlen", "set": "scard", "zset": "zcard"}
ENDS_THE_KEY = {"del", "unlink", "set", "setex", "psetex", "mset", "flushdb", "flushall"}
ENDS_THE_KEY |= {"expire", "pexpire", "expireat", "pexpireat", "ltrim"}
ENDS_THE_KEY |= {"zunionstore", "zinterstore", "zdiffstore"}  # they turn a set into a sorted set


def lines_of(text):
    return filter(str.strip, text.replace(";", "\n").splitlines())


class HeavyKey:
    """A node with one collection, and the costs of the requests on it."""

    def __init__(self, node, connection, other, kind, member_bytes):
        self.node, self.connection, self.other, self.kind = node, connection, other, kind
        self.text, self.size = b"x" * member_bytes, KEY_BYTES // member_bytes
        self.added, self.costs = 0, []
        connection.timeout_s = other.timeout_s = 120

    def command(self, line):
        names = range(self.added - self.size, self.added)
        words = {
            "ALL": [self.size],
            "-ALL": [-self.size],
            "HALF": [self.size // 2 - 2],
            "FIT": [self.size * 15 // 100],
            "SAME": [self.text],
            "NAMES": names,
            "PAIRS": sorted([*names, *names]),
        }
        return [one for word in line.split() for one in words.get(word, [word])]

    async def surely(self, *words):
        async def is_answered():
            replies.append(await self.connection.ask(*words))
            return not isinstance(replies[-1], Error)

        replies = []
        await eventually(is_answered, within_s=300, what=f"{words[0]} is answered")
        return replies[-1]

    async def fill(self):
        while (size := await self.surely(SIZE[self.kind], 1)) < self.size:
            words = []
            for at in range(self.added, self.added + self.size - size)[
                : 1 + 2**21 // len(self.text)
            ]:
                name, self.added = b"%08d%b" % (at, self.text), at + 1
                forms = {"list": [self.text], "hash": [at, name], "set": [name], "zset": [at, name]}
                words += forms[self.kind]
            verb = {"list": "rpush", "hash": "hset", "set": "sadd", "zset": "zadd"}[self.kind]
            await self.surely(verb, 1, *words)

    def cpu_s(self):
        stat = Path(f"/proc/{self.node.pid}/task/{self.node.pid}/stat").read_text()
        return sum(map(int, stat.rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    async def measure(self, name, request):
        """Record the node's growth, and the most CPU time that it spends while a PING waits."""
        peak = before = private_bytes(self.node)
        stall_s, answer = 0.0, asyncio.ensure_future(request)
        while not answer.done():
            began_s, ping = self.cpu_s(), asyncio.ensure_future(self.other.ask("ping"))
            while not ping.done():
                await asyncio.wait([ping], timeout=0.005)
                peak = max(peak, private_bytes(self.node))
            assert ping.result() == "PONG", name
            stall_s = max(stall_s, self.cpu_s() - began_s)
            await asyncio.wait([answer], timeout=0.005)
        print(f"{(peak - before) // 10**6:4} MB {stall_s:5.2f} s  {name}: {answer.result()}")  # noqa: T201
        self.costs.append((name, peak - before, stall_s))

    async def send(self, *commands):
        async def request():
            *_, reply = await self.connection.pipeline(*commands)
            assert reply != CLOSED
            if isinstance(reply, Error) and reply.code == "TRYAGAIN":
                await self.surely("persist", 1)  # it waits for the work, which goes on
            return reply[:60] if isinstance(reply, Error) else "done"

        words = [word for command in commands[:3] for word in command[:7]]
        await self.measure(" ".join(f"{one!s:.16}" for one in words), request())

    async def send_often(self, command):
        """Repeat a command within one update: in a MULTI, and in a script."""
        times = min(REPEATS, 20_000 // len(command), 5 if self.text in command else REPEATS)
        await self.send(["multi"], ["persist", 1], *[command] * times, ["exec"])
        await self.send(["eval", SCRIPT, 1, 1, *command])

    async def status_of(self, method, path, body=None):
        async with http.connected(
            SimpleNamespace(port=self.node.settings.node.http_port)
        ) as connection:
            data = body and json.dumps(body).encode()
            return (
                await connection.ask(method, path, {"Content-Type": "application/json"}, data)
            ).status

    async def fetch(self, method, path, body=None):
        await self.measure(f"{method} {path:.70}", self.status_of(method, path, body))

    async def require_bounds(self):
        await require_unharmed(self.node)
        assert not [one for one in self.costs if one[1] > MEMORY_BYTES_MAX or one[2] > STALL_S_MAX]


@pytest.fixture
async def key(tmp_path, kind, member_bytes):
    async with LocalCluster(
        tmp_path,
        nodes=1,
        base_port=free_base_port(1),
        adjust=lambda config: replace(config, durability="os"),
        serves_redis=True,
    ) as cluster:
        [node] = cluster.nodes.values()
        resource.prlimit(node.pid, resource.RLIMIT_DATA, (LIMIT_BYTES, LIMIT_BYTES))
        port = node.settings.node.redis_port
        async with connected(port) as connection, connected(port) as other:
            key = HeavyKey(node, connection, other, kind, member_bytes)
            await key.surely("lpop", 1)  # the cluster has reached its level
            await key.surely("sadd", 2, *range(key.size))
            yield key


async def try_routes(key):
    bucket = "/types/redis/buckets/0"
    words = {"bucket_type": "redis", "bucket": 0, "key": 1}
    words |= {"field": "$key", "term": 1, "last_term": 2}
    for route in ROUTES:
        if route.method == "GET" and "{bucket_type}" in route.path and "{bucket}" in route.path:
            path = route.path.format(**words)
            await key.fetch("GET", path)
            await key.fetch("GET", f"{path}?max_results=10000")
    await key.fetch("POST", f"{bucket}/bulk/get", {"keys": ["1"] * 20})
    await key.fetch("POST", f"{bucket}/keys/1/touch?ttl_s=9999")
    await key.fetch("POST", f"{bucket}/redis/1", {"element": "x"})


@pytest.mark.sample_cases(2)
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("member_bytes", MEMBER_BYTES)
@pytest.mark.parametrize("kind", GREEDY)
async def test_redis_collection_requests_stay_within_memory_and_stall_limits(key):
    await key.fill()
    await try_routes(key)
    for line in lines_of(REPEATED[key.kind]):
        await key.send_often(key.command(line))
        await key.fill()
    for row in COMMANDS:
        if row.needs and row.name not in ENDS_THE_KEY:
            await key.send(example(row))
    for line in lines_of(f"{OF_ANY_KIND}; {GREEDY[key.kind]}"):
        await key.fill()
        await key.send(key.command(line))
    await key.send(["del", 1])
    await key.require_bounds()


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("kind", "member_bytes"), [("set", MEMBER_BYTES[0])])
async def test_http_set_requests_stay_within_memory_and_stall_limits(key):
    async with key.node.client(60) as client:
        await client.create_bucket_type("sets", {"datatype": "set", "sloppy_quorum": False})
        await client.activate_bucket_type("sets")
    path, names = "/types/sets/buckets/b/datatypes/k", [*map(str, range(key.size))]
    for at in range(0, key.size, 20):
        members = [name + key.text.decode() for name in names[at : at + 20]]
        assert await key.status_of("POST", path, {"add_all": members}) == 204
    for query in "", "max_results=10000", "&".join(f"member={name}" for name in names[:1000]):
        await key.fetch("GET", f"{path}?{query}")
    for change in "remove_all", "add_all":
        await key.fetch("POST", f"{path}?returnbody=true", {change: names})
    await key.fetch("DELETE", path.replace("datatypes", "keys"))
    await key.require_bounds()
