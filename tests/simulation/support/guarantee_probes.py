"""A probe for each row of the table in docs/reference/promises.md.

A probe sends a row's requests over HTTP or the Redis protocol, and returns what it has observed in
the words of the table. It never sees the cell that it is compared with.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import count

import aiohttp

from chaos.simulation.front_ends import REDIS_PORT, url
from chaos.simulation.world import World
from dynamo.core.ids import Key
from tests.simulation.support.copies import primaries
from tests.support.redis_client import Error, RespClient

BUCKET_TYPES = {
    "strict": {"sloppy_quorum": False},
    "consistent": {"consistent": True},
    "cache": {"last_write_wins": True, "dvv_enabled": False},
    "counters": {"datatype": "counter"},
    "grouped-default": {"group_separator": ":"},
    "grouped-strict": {"group_separator": ":", "sloppy_quorum": False},
    "grouped-consistent": {"group_separator": ":", "consistent": True},
}
ORDERED, MERGING = 0, 4
MERGING_PROPERTIES = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1, "independent_keys": True}

FAILS = "Fails"
DELIVERY_S = 3


class RejectedError(Exception):
    """A request has failed definitely, with `503` or `TRYAGAIN`."""


class Stage:
    """Lets one probe wait for the fault and for its end, and the test wait for that probe."""

    def __init__(self, has_begun, has_ended):
        self._has_begun, self._has_ended = has_begun, has_ended
        self.is_prepared, self.is_finished = asyncio.Event(), asyncio.Event()

    async def fault(self):
        self.is_prepared.set()
        await self._has_begun.wait()

    async def healed(self):
        self.is_finished.set()
        await self._has_ended.wait()


@dataclass
class Trial:
    """One cell of the table.

    Attributes:
        name: distinguishes the cell's buckets and keys from those of all other cells.
        near: the node whose responses the cell describes.
        far: the node of a second client, which is on the other side of any partition.
        fits: whether a list of primaries puts a key in the situation of the cell's column.
        stage: synchronizes the probe with the fault.
    """

    world: World
    http: aiohttp.ClientSession
    name: str
    near: str
    far: str
    fits: Callable[[list[str]], bool]
    stage: Stage

    def keys(self, bucket_type, bucket):
        node = self.world.node(self.near)
        for number in count():
            assert number < 2000, "no key has the primaries that the column describes"
            name = f"{self.name}-{number}"
            key = Key(bucket_type.encode(), bucket.encode(), name.encode())
            if self.fits(primaries(node, key)):
                yield name

    async def request(self, node, method, path, **options):
        async with self.http.request(method, url(node) + path, **options) as response:
            body = await response.text()
        if response.status == 503 and response.headers.get("X-Dynamo-Definite") != "false":
            raise RejectedError(body)
        assert response.status in {200, 204, 404, 412}, (path, response.status, body)
        return response.status, json.loads(body) if body.startswith("{") else None

    @asynccontextmanager
    async def redis(self, node):
        reader, writer = await asyncio.open_connection(node, REDIS_PORT)
        try:
            yield RespClient(reader, writer)
        finally:
            writer.close()


class HttpKey:
    """A key in a bucket of its own."""

    def __init__(self, trial, bucket_type):
        self.trial, self.type = trial, bucket_type
        self.bucket = f"/types/{bucket_type}/buckets/{trial.name}"
        names = trial.keys(bucket_type, trial.name)
        self.name, self.second_name = next(names), next(names)
        self.path = f"{self.bucket}/keys/{self.name}/versions"

    async def read(self, node):
        _, body = await self.trial.request(node, "GET", self.path)
        return {entry["value"] for entry in body["values"]}

    async def write(self, node, value):
        """Replace the value as a client would: with the context of a read, if one succeeds."""
        entry = {"value": value}
        try:
            _, found = await self.trial.request(node, "GET", self.path)
        except RejectedError:
            found = {}
        if found.get("values"):
            entry["context"] = found["context"]
        status, _ = await self.trial.request(node, "PUT", self.path, json=entry)
        assert status == 200

    async def delete(self, node):
        await self.trial.request(node, "DELETE", self.path.removesuffix("/versions"))

    async def create(self, node, value, query=""):
        options = {"json": {"value": value}, "headers": {"If-None-Match": "*"}}
        status, _ = await self.trial.request(node, "PUT", self.path + query, **options)
        return status == 200

    async def increment(self, node):
        await self.trial.request(node, "POST", f"{self.bucket}/datatypes/{self.name}", json=1)

    async def total(self, node):
        _, body = await self.trial.request(node, "GET", f"{self.bucket}/datatypes/{self.name}")
        return body.get("value", 0)

    async def create_pair(self, node):
        entries = [
            {"type": self.type, "bucket": self.trial.name, "key": name, "value": "new"}
            for name in (self.name, self.second_name)
        ]
        await self.trial.request(node, "POST", "/transactions", json={"keys": entries})

    async def list(self, node, query=""):
        _, body = await self.trial.request(node, "GET", f"{self.bucket}/keys?keys=true{query}")
        return set(body["keys"]), body.get("partial", False)


class SloppyConditionKey(HttpKey):
    async def create(self, node, value):
        return await super().create(node, value, "?sloppy_condition=true")


class PartialListingKey(HttpKey):
    async def list(self, node):
        return await super().list(node, "&allow_partial=true")


class RangeKey(HttpKey):
    async def list(self, node):
        _, body = await self.trial.request(node, "GET", f"{self.bucket}/bulk/range")
        return {entry["key"] for entry in body["results"]}, body.get("partial", False)


class GroupKey(HttpKey):
    """Two keys of one group, in the grouped variant of a bucket type."""

    def __init__(self, trial, bucket_type):
        super().__init__(trial, f"grouped-{bucket_type}")
        self.group = self.name
        self.name, self.second_name = f"{self.group}:1", f"{self.group}:2"
        self.path = f"{self.bucket}/keys/{self.name}/versions"

    async def list(self, node):
        return await super().list(node, f"&group={self.group}")


class GroupRangeKey(GroupKey):
    async def list(self, node):
        path = f"{self.bucket}/bulk/range?prefix={self.group}:"
        _, body = await self.trial.request(node, "GET", path)
        return {entry["key"] for entry in body["results"]}, body.get("partial", False)


class RedisKey:
    """A key in a Redis database, with the methods of `HttpKey`."""

    def __init__(self, trial, database):
        self.trial, self.database = trial, database
        names = trial.keys("redis", str(database))
        self.name, self.second_name = next(names), next(names)

    async def _ask(self, node, *commands):
        async with self.trial.redis(node) as client:
            *_, reply = await client.pipeline(("SELECT", self.database), *commands)
        if isinstance(reply, Error):
            assert reply.code == "TRYAGAIN", reply
            raise RejectedError(reply)
        return reply

    async def read(self, node):
        value = await self._ask(node, ("GET", self.name))
        return set() if value is None else {value.decode()}

    async def write(self, node, value):
        assert await self._ask(node, ("SET", self.name, value)) == "OK"

    async def create(self, node, value):
        return await self._ask(node, ("SET", self.name, value, "NX")) == "OK"

    async def increment(self, node):
        await self._ask(node, ("INCR", self.name))

    async def total(self, node):
        return int(await self._ask(node, ("GET", self.name)) or 0)

    async def create_pair(self, node):
        writes = [("SET", name, "new") for name in (self.name, self.second_name)]
        await self._ask(node, ("MULTI",), *writes, ("EXEC",))

    async def list(self, node):
        names = await self._ask(node, ("KEYS", f"{self.trial.name}-*"))
        return {name.decode() for name in names}, False


async def succeeds(request):
    try:
        await request
    except RejectedError:
        return False
    return True


async def write_far_or_near(trial, key, value):
    """Write where the near node is least likely to see it, among the sides that accept it."""
    return await succeeds(key.write(trial.far, value)) or await succeeds(
        key.write(trial.near, value)
    )


def freshness(values):
    return {("new",): "Current", ("old",): "Stale", (): "Not found"}[tuple(values)]


async def read(trial, key):
    await key.write(trial.near, "old")
    await trial.stage.fault()
    assert await write_far_or_near(trial, key, "new")
    if isinstance(key, RedisKey) and key.database == MERGING:
        await asyncio.sleep(DELIVERY_S)  # with R=W=1, quorums do not overlap, as the page says
    try:
        return freshness(await key.read(trial.near))
    except RejectedError:
        return FAILS


async def write(trial, key):
    """The near client writes first, and the far client then replaces whatever it can read."""
    await key.write(trial.near, "old")
    await trial.stage.fault()
    is_near_stored = await succeeds(key.write(trial.near, "near"))
    await asyncio.sleep(DELIVERY_S)
    is_far_stored = await succeeds(key.write(trial.far, "far"))
    has_seen_far = is_near_stored and await key.read(trial.near) == {"far"}
    await trial.stage.healed()
    values = await key.read(trial.near)
    if not is_near_stored:
        assert values == {"far"}
        return FAILS
    if has_seen_far or not is_far_stored:
        assert values == {"far" if is_far_stored else "near"}
        return "Succeeds"
    return {("far", "near"): "Siblings", ("far",): "Newest wins"}[tuple(sorted(values))]


async def delete(trial, key):
    await key.write(trial.near, "old")
    await trial.stage.fault()
    is_deleted = await succeeds(key.delete(trial.near))
    await trial.stage.healed()
    assert await key.read(trial.far) == (set() if is_deleted else {"old"})
    return "Succeeds" if is_deleted else FAILS


async def compete(trial, key):
    """Two clients of each node try to create the key at the same time."""
    await trial.stage.fault()
    nodes = [trial.near, trial.near, trial.far, trial.far]
    attempts = (key.create(node, f"client {number}") for number, node in enumerate(nodes))
    results = await asyncio.gather(*attempts, return_exceptions=True)
    for result in results:
        if not isinstance(result, bool | RejectedError):
            raise result
    await trial.stage.healed()
    winners = {f"client {number}" for number, result in enumerate(results) if result is True}
    assert await key.read(trial.near) == winners
    if all(isinstance(result, RejectedError) for result in results[:2]):
        return FAILS
    assert set(results[:2]) <= {True, False}
    winners_by_side = [results[:2].count(True), results[2:].count(True)]
    return "One winner" if len(winners) == 1 else {(1, 1): "Two winners"}[tuple(winners_by_side)]


async def increment(trial, key):
    await key.increment(trial.near)
    await trial.stage.fault()
    is_near_counted = await succeeds(key.increment(trial.near))
    is_far_counted = await succeeds(key.increment(trial.far))
    await trial.stage.healed()
    assert await key.total(trial.near) == 1 + [is_near_counted, is_far_counted].count(True)
    return "Succeeds" if is_near_counted else FAILS


async def transact(trial, key):
    await trial.stage.fault()
    is_committed = await succeeds(key.create_pair(trial.near))
    await trial.stage.healed()
    names, _ = await key.list(trial.far)
    assert names == ({key.name, key.second_name} if is_committed else set())
    return "Succeeds" if is_committed else FAILS


async def list_keys(trial, key):
    await trial.stage.fault()
    assert await write_far_or_near(trial, key, "new")
    try:
        names, is_partial = await key.list(trial.near)
    except RejectedError:
        return FAILS
    return "Partial" if is_partial else {(key.name,): "Current", (): "Stale"}[tuple(names)]


async def flush(trial, key):
    await key.write(trial.near, "old")
    await trial.stage.fault()
    is_flushed = await succeeds(trial.request(trial.near, "POST", f"{key.bucket}/flush"))
    await trial.stage.healed()
    assert await key.read(trial.far) == (set() if is_flushed else {"old"})
    return "Succeeds" if is_flushed else FAILS


async def watch(trial, key):
    await key.write(trial.near, "old")
    await trial.stage.fault()
    latest = {}

    async def follow():
        address = f"{url(trial.near)}{key.bucket}/watch?key={key.name}"
        async with trial.http.get(address) as response:
            async for line in response.content:
                event = json.loads(line)
                if "key" in event:
                    latest[event["key"]] = event

    def state():
        event = latest[key.name]
        return FAILS if "error" in event else freshness(one["value"] for one in event["values"])

    async with asyncio.TaskGroup() as tasks:
        following = tasks.create_task(follow())
        await asyncio.sleep(DELIVERY_S)
        assert await write_far_or_near(trial, key, "new")
        await asyncio.sleep(DELIVERY_S)
        outcome = state()
        await trial.stage.healed()
        assert state() == "Current"
        following.cancel()
    return outcome


async def publish(trial, _key):
    await trial.stage.fault()
    async with trial.redis(trial.near) as near, trial.redis(trial.far) as far:
        for subscriber in (near, far):
            await subscriber.ask("SUBSCRIBE", trial.name)
        async with trial.redis(trial.near) as publisher:
            await publisher.ask("PUBLISH", trial.name, "news")
        await asyncio.sleep(DELIVERY_S)
        # A subscriber that has not received the message gets the reply to PING first.
        received = [(await one.ask("PING"))[0] == b"message" for one in (near, far)]
    return {(True, True): "Succeeds", (True, False): "Own side only"}[tuple(received)]


def _http(probe, request, *kinds, key=HttpKey):
    types = {"sloppy": "default", "sloppy with `last_write_wins`": "cache"}
    return {
        (request, kind): (probe, partial(key, bucket_type=types.get(kind, kind))) for kind in kinds
    }


def _redis(probe, request, *kinds):
    databases = {"ordered": ORDERED, "merging": MERGING, "any": ORDERED}
    return {(request, kind): (probe, partial(RedisKey, database=databases[kind])) for kind in kinds}


_BUCKETS = ("sloppy", "strict", "consistent")

PROBES = {
    **_http(read, "read", *_BUCKETS),
    **_http(watch, "watch", *_BUCKETS),
    **_http(write, "write", *_BUCKETS, "sloppy with `last_write_wins`"),
    **_http(delete, "delete without a context", "sloppy"),
    **_http(compete, "conditional write", *_BUCKETS),
    **_http(compete, "write with `sloppy_condition`", "sloppy", key=SloppyConditionKey),
    ("counter increment", "sloppy"): (increment, partial(HttpKey, bucket_type="counters")),
    **_http(transact, "transaction", "consistent"),
    **_http(list_keys, "listing", *_BUCKETS),
    **_http(list_keys, "range", *_BUCKETS, key=RangeKey),
    **_http(list_keys, "listing with `allow_partial`", "sloppy", key=PartialListingKey),
    **_http(list_keys, "group listing", *_BUCKETS, key=GroupKey),
    **_http(list_keys, "group range", *_BUCKETS, key=GroupRangeKey),
    **_http(transact, "transaction within a group", "consistent", key=GroupKey),
    **_http(flush, "flush", *_BUCKETS),
    **_redis(read, "get", "ordered", "merging"),
    **_redis(write, "set", "ordered", "merging"),
    **_redis(increment, "incr", "ordered", "merging"),
    **_redis(compete, "set nx", "ordered", "merging"),
    **_redis(transact, "multi", "ordered"),
    **_redis(list_keys, "keys", "ordered"),
    **_redis(publish, "publish", "any"),
}
"""By request and kind of bucket or database, the probe and the kind of key that it uses."""
