"""A thin aiohttp wrapper for the HTTP API, in which every request names the node that receives it.

A key is its URL path, and keyword arguments become query parameters. `get`, `put` and `increment`
never retry or fail over, so a test sees exactly what one node responded.
"""

import asyncio
import json
from base64 import b64decode
from collections.abc import Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from tests.chaos.support.waiting import wait_until

_CANDIDATE_KEYS_MAX = 2000


@dataclass(frozen=True)
class Response:
    status: int
    text: str
    headers: Mapping[str, str] = field(repr=False)

    @property
    def context(self):
        """The vector clock. A write that includes it replaces the values in this response."""
        return self.headers["X-Riak-Vclock"]

    @property
    def siblings(self):
        """The concurrent values in a `300 Multiple Choices` response, sorted."""
        assert self.status == 300, f"expected siblings, got {self}"
        return sorted(sibling["value"] for sibling in json.loads(self.text)["values"])

    def json(self):
        assert self.status == 200, self
        return json.loads(self.text)


class HttpClient:
    def __init__(self, session, urls):
        self._session = session
        self._urls = urls

    async def request(self, method, node, path, query=(), **options):
        params = {name: str(value).lower() for name, value in dict(query).items()}
        url = self._urls[node] + path
        async with self._session.request(method, url, params=params, **options) as reply:
            response = Response(reply.status, await reply.text(), reply.headers)
        # A misspelled parameter must not silently weaken a test.
        assert "unknown-" not in reply.headers.get("X-Dynamo-Warning", ""), reply.headers
        return response

    # -- reads and writes --------------------------------------------------------------------------

    async def get(self, node, path, **query):
        return await self.request("GET", node, path, query)

    async def get_siblings(self, node, key, **query):
        return await self.request("GET", node, key, query, headers={"Accept": "application/json"})

    async def put(self, node, key, value, *, context=None, **query):
        headers = {"X-Riak-Vclock": context} if context else {}
        return await self.request("PUT", node, key, query, data=value, headers=headers)

    async def increment(self, node, counter, amount):
        return await self.request("POST", node, counter, json={"increment": amount})

    async def put_together(self, node, values, contexts):
        """Write several keys in one transaction, each on the condition of its context."""
        entries = []
        for key, value in values.items():
            names = dict(zip(("type", "bucket", "key"), key.split("/")[2::2], strict=True))
            entries.append({**names, "value": value, "context": contexts[key]})
        return await self.request("POST", node, "/transactions", json={"keys": entries})

    async def put_many(self, node, bucket, keys, value):
        """Write the keys in one bulk request, and return their statuses."""
        items = [{"key": key, "value": value} for key in keys]
        return await self._bulk(node, f"{bucket}/bulk/put", items)

    async def get_many(self, node, bucket, keys):
        """Read the keys in one bulk request, and return their statuses."""
        return await self._bulk(node, f"{bucket}/bulk/get", keys)

    async def _bulk(self, node, path, keys):
        response = await self.request("POST", node, path, json={"keys": keys})
        return [result["status"] for result in response.json()["results"]]

    @asynccontextmanager
    async def keep_busy(self, *nodes):
        """Read unrelated keys through these nodes until the block ends."""
        is_over = asyncio.Event()

        async def read_keys(count):
            keys = [f"/buckets/unrelated/keys/k{number}" for number in range(count)]
            await asyncio.gather(*(self.get(node, key) for node in nodes for key in keys))

        async def keep_reading():
            while not is_over.is_set():
                await asyncio.gather(read_keys(10), asyncio.sleep(0.2))

        await read_keys(50)
        readers = asyncio.create_task(keep_reading())
        try:
            yield
        finally:
            is_over.set()
            await readers

    # -- the state of a single node ----------------------------------------------------------------

    async def stored_values(self, node, key):
        """The values in this node's own replica. Unlike a read, this never triggers read repair."""
        copy = await self._local_copy(node, key)
        return [b64decode(value["body_base64"]).decode() for value in copy["values"]]

    async def hint_targets(self, node, key):
        """The nodes for which this node holds a hint with the key."""
        return [hint["for"] for hint in (await self._local_copy(node, key))["hints"]]

    async def unannounced_targets(self, node):
        """The nodes for which this one holds hints that they do not know about yet."""
        rows = (await self.get(node, "/admin/hints")).json()["hints"]
        return [row["for"] for row in rows if row["early_delivery"] != "active"]

    async def count_slow_links(self, node):
        """How many of its links to peers this node has recently found to be slow."""
        return (await self.get(node, "/stats")).json()["slow_links"]

    async def count_failed_hint_waits(self, node):
        """How many reads this node has answered because a hint took too long to arrive."""
        return (await self.get(node, "/stats")).json()["hint_waits_failed_total"]

    async def peers_down(self, node):
        """The peers that this node's failure detector suspects."""
        members = (await self.get(node, "/admin/gossip")).json()["members"]
        return [member["node"] for member in members if member["opinion"] != "up"]

    async def _local_copy(self, node, key):
        names = key.split("/")[2::2]  # [/types/TYPE]/buckets/BUCKET/keys/KEY
        return (await self.get(node, "/admin/local/" + "/".join(names))).json()

    # -- setup -------------------------------------------------------------------------------------

    async def create_bucket(self, name, **properties):
        """Create a bucket in a new bucket type. Return its path once all nodes know the type."""
        type_path = f"/admin/bucket-types/{name}"
        bucket = f"/types/{name}/buckets/{name}"
        created = await self.request("PUT", "n1", type_path, json={"props": properties})
        assert created.status < 300, created

        async def activate():
            await self.request("POST", "n1", f"{type_path}/activate")
            return {(await self.get(node, f"{bucket}/props")).status for node in self._urls}

        await wait_until(activate, equals={200})
        return bucket

    async def find_keys(self, bucket, count, *, replicas):
        """Find keys that the ring assigns to exactly these nodes, such as "n1,n3,n4"."""
        keys = []
        for number in range(_CANDIDATE_KEYS_MAX):
            key = f"{bucket}/keys/k{number}"
            if await self._replicas(key) == set(replicas.split(",")):
                keys.append(key)
            if len(keys) == count:
                return keys
        raise AssertionError(f"found {len(keys)} of {count} keys with replicas on {replicas}")

    async def find_key(self, bucket, *, replicas):
        [key] = await self.find_keys(bucket, 1, replicas=replicas)
        return key

    async def preload(self, key, value):
        """Write a value, wait until all three replicas have stored it, and return its context."""
        written = await self.put("n3", key, value, returnbody=True)
        assert written.status == 200, written
        replicas = await self._replicas(key)

        async def copies():
            return [await self.stored_values(node, key) for node in replicas]

        await wait_until(copies, equals=[[value]] * 3)
        return written.context

    async def _replicas(self, key):
        preflist = (await self.get("n1", f"{key}/preflist")).json()["preflist"]
        return {entry["node"] for entry in preflist if entry["primary"]}
