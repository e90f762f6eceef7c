"""Every kind of value and bucket survives dump and restore, and export and import.

Sizes lie on both sides of each threshold at which a value takes a different code path.
"""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from io import BytesIO
from itertools import chain
from random import Random

import aiohttp
import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.client.client import Client
from dynamo.core.bulk import bulk, transfers
from dynamo.core.chunks.workspace import LEAF_BYTES
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.encoding import codec, compression
from dynamo.core.values import Value
from dynamo.features.dumps.node import chunk_dumper as chunk_dumps
from dynamo.features.dumps.rules.counts import KEY_ITEMS_MAX
from dynamo.node.peers.put_batches import BATCH_BYTES_MAX
from dynamo.settings.schema import ClusterConfig
from tests.support.http_client import serving
from tests.support.redis_client import Error, RespClient, front_end

OVERHEAD_BYTES = 200
"""More than the headers add to a value. Some thresholds count them, and others do not."""

TIMEOUT_S = 1800
"""Replaces the request deadlines, so that a slow machine does not change the outcome."""

LARGEST_BYTES = 50 * 2**20 - OVERHEAD_BYTES
THRESHOLDS = {
    compression.BODY_BYTES_MIN,
    2 * LEAF_BYTES,
    transfers.PAGE_BYTES_MAX,
    compression.BODY_BYTES_MAX,
    BATCH_BYTES_MAX,
    codec.VIEWED_BYTES_MIN,
    chunk_dumps.PAGE_BYTES,
    bulk.BYTES_MAX,
    KEY_ITEMS_MAX,
}
SIZES = [0, *(size + step for size in sorted(THRESHOLDS) for step in (-OVERHEAD_BYTES, 1))]
SMALL, LARGE = SIZES[:5], SIZES[5:]


def text(size):
    return (b"Lorem ipsum. " * (size // 13 + 1))[:size]


def binary(size):
    return Random(size).randbytes(size)


def control_characters(size):
    return b"\x01" * size


@dataclass
class Store:
    url: str
    client: Client
    redis: object

    async def run(self, *words):
        invoke = CliRunner(env={"DYNAMO_NODES": self.url}).invoke
        result = await asyncio.to_thread(invoke, main, words, catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout


@dataclass
class Objects:
    properties: dict
    siblings: int = 1
    bucket_type = "t"
    formats = ("dump", "jsonl", "csv")

    async def write(self, store, key, bodies):
        for body in bodies * self.siblings:
            value = body
            if isinstance(body, bytes):
                body = body[: LARGEST_BYTES // self.siblings]
                value = Value(body=body, meta=(("a", "b"),), indexes=(("age_int", "7"),))
            await store.client.bucket("0", bucket_type="t").put(key, value)

    async def read(self, store, key):
        found = await store.client.bucket("0", bucket_type="t").get(key)
        assert len(found.siblings) == self.siblings
        values = [replace(one, modified_at_ms=0, expires_at_ms=None) for one in found.siblings]
        return values, [ttl_s is None for ttl_s in found.ttls_s]


@dataclass
class RedisKeys:
    command: str
    arguments_of: object
    query: str
    formats: tuple = Objects.formats
    bucket_type, properties = "redis", None

    async def write(self, store, key, members):
        arguments = [self.arguments_of(*numbered) for numbered in enumerate(members)]
        for at in range(0, len(arguments), 1000):
            reply = await store.redis.ask(self.command, key, *chain(*arguments[at : at + 1000]))
            assert not isinstance(reply, Error), reply
        assert await store.redis.ask("EXISTS", key) == 1

    async def read(self, store, key):
        async def ask(*arguments):
            reply = await store.redis.ask(self.query, key, *arguments)
            assert isinstance(reply, bytes | list), reply
            return reply

        if self.query == "GET":
            return await ask()
        # A reply contains at most MEMBERS_MAX members.
        if self.query == "LRANGE":
            return await ask(0, MEMBERS_MAX - 1) + await ask(MEMBERS_MAX, -1)
        members, cursor, width = set(), 0, 1 if self.query == "SSCAN" else 2
        while cursor != b"0":
            cursor, page = await ask(cursor, "COUNT", 1000)
            members.update(tuple(page[at : at + width]) for at in range(0, len(page), width))
        assert members
        return members


@dataclass
class Datatypes:
    properties: dict
    update_of: object
    bucket_type = "t"
    formats = ("dump",)  # an import rejects buckets of data types

    async def write(self, store, key, members):
        # A request body is limited to 4 MiB, so a larger value takes two updates.
        limit = bulk.BYTES_MAX - OVERHEAD_BYTES
        texts = [member[:limit].decode() for member in members]
        await self._request(store, "POST", key, self.update_of(texts))
        if rest := [member[limit:].decode() for member in members if len(member) > limit]:
            await self._request(store, "POST", key, self.update_of(rest))

    async def read(self, store, key):
        return await self._request(store, "GET", key)

    async def _request(self, store, method, key, update=None):
        url = f"{store.url}/types/t/buckets/0/datatypes/{key}?include_context=false"
        body = None if update is None else BytesIO(json.dumps(update).encode())
        headers = {"Content-Type": "application/json"}
        async with aiohttp.request(method, url, data=body, headers=headers) as response:
            assert response.ok, await response.text()
            return await response.read()


def registers(texts):
    return {"update": {f"r{at}_{len(one)}_register": one for at, one in enumerate(texts)}}


ONE_VALUE = {"allow_mult": False}
VALUES = {
    "latest": Objects(ONE_VALUE),
    "siblings": Objects({}, siblings=2),
    "lww": Objects({**ONE_VALUE, "last_write_wins": True, "dvv_enabled": False}),
    "write_once": Objects({"write_once": True}),
    "strict": Objects({"pr": "quorum", "pw": "quorum", "sloppy_quorum": False}),
    "uncompressed": Objects({"compression": False}),
    "expiring": Objects({"ttl_s": 86400}),
    "consistent": Objects({"consistent": True}),
    "string": RedisKeys("SET", lambda _, one: [one], "GET"),
}
COLLECTIONS = {
    "hash": RedisKeys("HSET", lambda at, one: [at, one], "HSCAN"),
    "set": RedisKeys("SADD", lambda _, one: [one], "SSCAN"),
    "zset": RedisKeys("ZADD", lambda at, one: [at, one], "ZSCAN"),
    "list": RedisKeys("RPUSH", lambda _, one: [one], "LRANGE"),
}
DATATYPES = {
    "http_counter": Datatypes({"datatype": "counter"}, lambda texts: {"increment": len(texts)}),
    "http_map": Datatypes({"datatype": "map"}, registers),
    **{
        f"http_{name}": Datatypes({"datatype": name}, lambda texts: {"add_all": texts})
        for name in ("set", "gset", "hll")
    },
}
KINDS = VALUES | COLLECTIONS | DATATYPES


def sized(sizes, *fillers):
    return lambda: [[fill(size)] for size in sizes for fill in fillers]


def counted(*counts):
    return lambda: [[b"m%d" % at for at in range(count)] for count in counts]


def with_much_metadata():
    long = (("a", "x" * (bulk.METADATA_CHARS_MAX + 1)),)
    many = tuple((f"m{at:03}", "x") for at in range(bulk.METADATA_ENTRIES_MAX + 1))
    return [[Value(body=b"v", meta=meta)] for meta in (long, many)]


SLOW, THOROUGH = [pytest.mark.slow], [pytest.mark.thorough, pytest.mark.timeout(TIMEOUT_S)]
TABLE = [
    ("small", VALUES | COLLECTIONS, sized(SMALL, text, binary), SLOW),
    ("few_members", COLLECTIONS | DATATYPES, counted(1, 400), SLOW),
    ("metadata", ["latest", "consistent"], with_much_metadata, []),
    ("over_4_mib", ["consistent"], sized([KEY_ITEMS_MAX + 1], text), SLOW),
    ("large", VALUES | COLLECTIONS, sized(LARGE, text, binary), THOROUGH),
    ("large", DATATYPES, sized(LARGE, text), THOROUGH),
    ("many_members", COLLECTIONS, counted(MEMBERS_MAX, MEMBERS_MAX + 1), THOROUGH),
    ("many_members", DATATYPES, counted(MEMBERS_MAX), THOROUGH),
    ("maximum", [*VALUES, "list"], sized([LARGEST_BYTES], text), THOROUGH),
    # HSET has one more argument, whose overhead counts towards the command size limit.
    ("maximum", ["hash"], sized([LARGEST_BYTES - OVERHEAD_BYTES], text), THOROUGH),
    ("escaped", ["latest", "string"], sized([LARGEST_BYTES], control_characters), THOROUGH),
    ("escaped", ["hash"], sized([32 * 2**20], binary), THOROUGH),
]


@pytest.fixture(autouse=True)
def long_deadlines(monkeypatch):
    for name in (
        "api.freezes.FREEZE_S_MIN",  # the command shares its process with the node
        "features.redis.server.session.TIMEOUT_S",
        "features.redis.server.plans.TIMEOUT_S",
        "features.dumps.node.dump_restorer.PAGE_S",
        "features.dumps.commands.dump_requests.ANSWER_S_MAX",
        "features.dumps.commands.transfer.commands._REQUEST_S",
    ):
        monkeypatch.setattr(f"dynamo.{name}", TIMEOUT_S)
    monkeypatch.setattr(RespClient, "timeout_s", TIMEOUT_S)
    cluster = partial(ClusterConfig, stragglers_s_max=TIMEOUT_S)
    monkeypatch.setattr("tests.unit.http.nodes.ClusterConfig", cluster)


@asynccontextmanager
async def empty_store(kind):
    deadlines = dict.fromkeys(("replica_timeout_s", "request_timeout_s", "queue_s_max"), TIMEOUT_S)
    async with front_end(**deadlines) as redis, serving(redis.node) as http:
        if kind.properties is not None:
            await redis.node.bucket_types.create(b"t", kind.properties)
            await redis.node.bucket_types.activate(b"t")
        url = f"http://127.0.0.1:{http.port}"
        async with Client([url], timeout_s=TIMEOUT_S) as client:
            yield Store(url, client, redis.client)


@pytest.mark.parametrize(
    ("kind", "contents"),
    [
        pytest.param(KINDS[name], contents, marks=marks, id=f"{label}-{name}")
        for label, names, contents, marks in TABLE
        for name in names
    ],
)
async def test_round_trip_preserves_values(kind, contents, tmp_path):
    await check_round_trips(kind, contents, tmp_path)


@pytest.mark.parametrize("name", ["siblings", "hash"])
async def test_round_trip_preserves_values_longer_than_a_line(name, monkeypatch, tmp_path):
    monkeypatch.setattr("dynamo.features.dumps.commands.transfer.lines.LINE_CHARS_MAX", 2000)
    monkeypatch.setattr("dynamo.features.dumps.commands.transfer.fragments.VALUE_CHARS_MAX", 1500)
    monkeypatch.setattr("dynamo.features.dumps.commands.transfer.fragments.FRAGMENT_BYTES", 1000)
    await check_round_trips(KINDS[name], sized([3000], text, binary, control_characters), tmp_path)


async def check_round_trips(kind, contents, tmp_path):
    keys = {f"k{at}": content for at, content in enumerate(contents())}
    bucket = ("--type", kind.bucket_type, "0")
    async with empty_store(kind) as source:
        for key, content in keys.items():
            await kind.write(source, key, content)
        expected = {key: await kind.read(source, key) for key in keys}
        for suffix in kind.formats:
            file = tmp_path / f"saved.{suffix}"
            save, load = ("export", *bucket), ("import", *bucket)
            if suffix == "dump":
                # Both stores have the same name and founding time, so they count as one cluster.
                save, load = ("dump",), ("restore", "--undelete")
            await source.run(*save, str(file))
            async with empty_store(kind) as target:
                await target.run(*load, str(file))
                assert " 0 keys" in await target.run(*load, str(file)), "a repeat changes nothing"
                changed = [key for key in keys if await kind.read(target, key) != expected[key]]
                assert not changed, suffix
            file.unlink()
