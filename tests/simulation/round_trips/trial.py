"""Reads entries through one node, sends them back through another, and compares all reads."""

import asyncio
import json
import math
from collections import Counter
from typing import NamedTuple
from urllib.parse import quote

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.ignored_properties import ignored_property_errors
from dynamo.core.ids import Bucket
from dynamo.settings.schema import ClusterConfig
from tests.simulation.round_trips.crossed import combinations_of
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts
from tests.support.entries import DATATYPE_UPDATES, random_entry

KEYS = ("k1", "k2", "k3")
ROUNDS = 2
JSON = {"Content-Type": "application/json"}
INDEX_RANGES = {"age_int": "0/99", "tag_bin": f"a/{quote('ü')}"}

SETTLED_S = 0.1
"""After this long, a write has reached every replica, whatever its quorum was."""

SET_PER_TYPE = ("consistent", "datatype", "hll_precision", "write_once")


class Observation(NamedTuple):
    """What a read returned for a key, between two instants."""

    entries: list
    context: str
    began_s: float
    ended_s: float


def run_seed(seed):
    """Check the round trips of one cluster. Returns how many there were of each kind."""
    settings, *buckets = combinations_of(seed)
    # The first bucket has its own properties, and the others inherit them from their types.
    types = {f"t{number}": bucket.properties for number, bucket in enumerate(buckets)}
    types["t0"], own = _split_between_type_and_bucket(types["t0"])
    options = WorldOptions(
        nodes=5,
        partitions=8,
        weather=LatencyProfile(spike_s=0.01),
        cluster=ClusterConfig(bucket_types=types),
    )

    async def run(world):
        settings.configure(world)
        await world.start_all()
        await asyncio.sleep(1)
        seen = Counter()
        trials = [
            _BucketTrial(world, name, bucket.properties, seen)
            for name, bucket in zip(types, buckets, strict=True)
        ]
        await trials[0].set_properties(own)
        await asyncio.gather(*(trial.run() for trial in trials))
        return seen

    return in_world(seed, settings.world_options(options), run)


def _split_between_type_and_bucket(properties):
    """Leave a property with the type if a request to set it on a bucket would be refused.

    That includes properties without an effect, which a type from an earlier release can have.
    """
    refused = {*SET_PER_TYPE, *ignored_property_errors(Bucket(b"t0", b"b"), properties, {})}
    return (
        {name: value for name, value in properties.items() if name in refused},
        {name: value for name, value in properties.items() if name not in refused},
    )


class _BucketTrial:
    def __init__(self, world, bucket_type, properties, seen):
        self._world = world
        self._path = f"/types/{bucket_type}/buckets/b"
        self._properties = properties
        self._seen = seen
        self._ports = HttpPorts(world)
        self._rng = world.rng(f"round trips/{bucket_type}")
        skews_ms = [machine.skew_ms for machine in world.machines.values()]
        self._skew_s = (max(skews_ms) - min(skews_ms)) / 1000

    async def _ask(self, method, path, document=None, *, statuses=(200,)):
        body = b"" if document is None else json.dumps(document).encode()
        node = self._rng.choice(self._world.names)
        reply = await self._ports.ask(node, method, f"{self._path}/{path}", JSON, body)
        assert reply.status in statuses, (method, path, reply, self._properties)
        return json.loads(reply.body or "{}")

    async def set_properties(self, properties):
        await self._ask("PUT", "props", {"props": properties}, statuses=(204,))
        await asyncio.sleep(5)

    async def run(self):
        for key in KEYS:
            await self._create(key)
        await asyncio.sleep(SETTLED_S)
        for _ in range(ROUNDS):
            if "datatype" in self._properties:
                await self._check_datatypes()
            else:
                await self._check_objects()

    async def _create(self, key):
        rng = self._rng
        if datatype := self._properties.get("datatype"):
            path = f"datatypes/{key}{rng.choice(['', '?ttl_s=0'])}"
            await self._ask("POST", path, DATATYPE_UPDATES[datatype], statuses=(204,))
            return
        path = f"keys/{key}/versions"
        first = await self._ask("PUT", path, random_entry(rng))
        if self._properties.get("consistent"):
            return
        concurrent_count = rng.randrange(3)
        for _ in range(concurrent_count):
            await self._ask("PUT", path, random_entry(rng))
        if concurrent_count and rng.random() < 0.3 and len((await self._read(key)).entries) > 1:
            await self._ask("DELETE", path, {"context": first["context"]}, statuses=(200, 400))
        if rng.random() < 0.3:
            await asyncio.sleep(SETTLED_S)
            touch = f"keys/{key}/touch?ttl_s={rng.choice([0, 50_000])}"
            await self._ask("POST", touch, statuses=(200, 204))

    async def _read(self, key):
        began_s = self._world.loop.time()
        if self._rng.random() < 0.5:
            document = await self._ask("GET", f"keys/{key}/versions")
        else:
            [document] = (await self._ask("POST", "bulk/get", {"keys": [key]}))["results"]
        return Observation(
            document["values"], document["context"], began_s, self._world.loop.time()
        )

    async def _send_back(self, entries):
        """Write an entry, with its context, to each key. Returns the errors."""
        if self._rng.random() < 0.5:
            self._seen["in bulk"] += len(entries)
            items = [entry | {"key": key} for key, entry in entries.items()]
            results = (await self._ask("POST", "bulk/put", {"keys": items}))["results"]
        else:
            results = [
                await self._ask("PUT", f"keys/{key}/versions", entry, statuses=(200, 400))
                for key, entry in entries.items()
            ]
        self._seen["round trips"] += len(entries)
        await asyncio.sleep(SETTLED_S)
        return [result["error"] for result in results if "error" in result]

    async def _check_objects(self):
        """Each key ends up as the entry that was sent back, which replaces any siblings."""
        before = {key: await self._read(key) for key in KEYS}
        chosen = {}
        for key, found in before.items():
            chosen[key] = self._rng.choice([one for one in found.entries if "deleted" not in one])
            if self._rng.random() < 0.5:  # as from a client that drops unknown fields
                chosen[key].pop("ttl_tag", None)
            self._seen["with siblings"] += len(found.entries) > 1
        errors = await self._send_back(
            {key: chosen[key] | {"context": before[key].context} for key in KEYS}
        )
        assert not errors, (errors, self._properties)
        for key in KEYS:
            self._check_entry(chosen[key], before[key], await self._read(key))
        for index, bounds in INDEX_RANGES.items():
            found = await self._ask("GET", f"index/{index}/{bounds}?return_terms=true")
            listed = [pair for result in found.get("results", ()) for pair in result.items()]
            expected = [
                (term, key)
                for key, entry in chosen.items()
                for name, term in entry.get("indexes", ())
                if name == index
            ]
            assert sorted(listed) == sorted(expected), ("index changed", self._properties)

    async def _check_datatypes(self):
        """The entry of a data type is rejected, so it cannot replace the data type."""
        for key in KEYS:
            before = await self._read(key)
            value = (await self._ask("GET", f"datatypes/{key}"))["value"]
            [entry] = before.entries
            [error] = await self._send_back({key: entry | {"context": before.context}})
            assert "/datatypes" in error
            self._check_entry(entry, before, await self._read(key))
            assert (await self._ask("GET", f"datatypes/{key}"))["value"] == value

    def _check_entry(self, sent, before, after):
        details = (sent, after.entries, self._properties)
        assert len(after.entries) == 1, ("siblings remain", *details)
        [found] = after.entries
        assert _content_of(found) == _content_of(sent), ("content changed", *details)
        # The TTL counts from the write, so only the time since then, and clock skew, can change it.
        sent_s = sent["ttl_s"] or math.inf
        slack_s = self._skew_s + 0.002
        shortest_s = sent_s - (after.ended_s - before.began_s) - slack_s
        is_kept = shortest_s <= (found["ttl_s"] or math.inf) <= sent_s + slack_s
        assert is_kept, ("expiry changed", *details)


def _content_of(entry):
    of_the_read = ("modified_at_ms", "ttl_s", "ttl_tag")
    return {name: value for name, value in entry.items() if name not in of_the_read}
