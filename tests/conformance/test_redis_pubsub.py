"""Random commands on channels get the same bytes from three nodes as from one `redis-server` 7.0.

Each subscriber is at another node. Redis leaves open the order of PUBSUB CHANNELS, of the patterns
that match a message, and of an UNSUBSCRIBE without names; there the lines are sorted first.
"""

from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random

import pytest

from chaos.clusters.local.ports import free_ports
from tests.conformance.redis.real_server import redis_server
from tests.search import SEARCH, sized
from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port
from tests.support.redis_client import connected

pytestmark = pytest.mark.cluster

WORDS = {
    "channel": ["a", "a", "ab", "b", "a*", "", "a\r\nb", "ä", "c" * 70],
    "pattern": ["a*", "?*", "a", "?b", "[ab]", "[^a]*", "a\\*", "*b", "", "a[", "c" * 66 + "*"],
    "text": ["", "m", "x" * 2000],
    "call": ["return redis.pcall(unpack(ARGV))"],
}

OF_PUBLISHER = [
    *["PUBLISH channel text"] * 4,
    "PUBSUB NUMSUB channel? channel?",
    "PUBSUB NUMPAT text?",
    "PUBSUB CHANNELS pattern? pattern?",
    "PUBLISH channel",
    "EVAL call 0 PUBLISH channel text?",
    "EVAL call 1 k publish channel text",
    "EVAL call 0 PUBSUB NUMSUB channel",
    "INCR k",
]
OF_SUBSCRIBER = [
    *["SUBSCRIBE channel? channel?", "PSUBSCRIBE pattern? pattern?"] * 3,
    "UNSUBSCRIBE channel? channel?",
    "PUNSUBSCRIBE pattern? pattern?",
    "PING text?",
    "GET k",
    "PUBLISH channel text",
    "PUBSUB NUMPAT",
    "RESET",
]


def drawn(rng, forms):
    names = rng.choice(forms).split()
    names = [name.rstrip("?") for name in names if name[-1] != "?" or rng.random() < 0.6]
    return [rng.choice(WORDS[name]) if name in WORDS else name for name in names]


async def heard(client, batch=()):
    client.send(*batch, ("PING", "end"))
    data = await client.reader.readuntil(b"$3\r\nend\r\n")
    is_open = any(words[-1].endswith("UNSUBSCRIBE") or "CHANNELS" in words for words in batch)
    return sorted(data.split(b"\r\n")) if is_open or data.count(b"pmessage") > 1 else data


async def test_replies_and_messages_match_redis(tmp_path):
    ports = dict(zip(("n1", "n2", "n3"), free_ports(3), strict=True))
    async with ForkedCluster(
        tmp_path / "nodes",
        nodes=3,
        base_port=free_base_port(3),
        adjust=lambda config: replace(config, redis_port=ports[config.node_id]),
    ):
        for protocol in "23":
            await compare(tmp_path, [*ports.values()], protocol)


async def compare(tmp_path, redis_ports, protocol):
    rng = Random(f"{SEARCH.seed}/{protocol}")
    async with AsyncExitStack() as stack:
        real = stack.enter_context(redis_server(tmp_path))
        pairs = [
            [await stack.enter_async_context(connected(one)) for one in (port, real)]
            for port in (*redis_ports, redis_ports[0])
        ]
        for client in (client for pair in pairs for client in pair):
            await heard(client, [("HELLO", protocol), ("DEL", "k")])
        for _ in range(sized(150, thorough=5000)):
            if rng.random() < 0.5:
                pair, batch = rng.choice(pairs[1:]), [drawn(rng, OF_SUBSCRIBER)]
            else:
                pair, batch = pairs[0], [drawn(rng, OF_PUBLISHER) for _ in range(rng.randint(1, 3))]
                batch = rng.choice((batch, [["MULTI"], *batch, ["EXEC"]]))
            assert await heard(pair[0], batch) == await heard(pair[1], batch), batch
            for client in pair if batch == [["RESET"]] else ():
                await heard(client, [("HELLO", protocol)])
            for ours, theirs in pairs[1:]:
                assert await heard(ours) == await heard(theirs), batch
        for ours, _ in pairs:
            await heard(ours, [("RESET",)])
