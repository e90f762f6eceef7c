"""The scripts that clients have loaded, by their SHA-1.

A client may load a script at one node and run it at another. So scripts are stored as fields of 64
hashes in the bucket `redis/scripts`, and each node caches the ones it used last. Hashes and cache
are bounded and drop their oldest scripts. A client loads a dropped script again after NOSCRIPT.
"""

import asyncio
import re
from collections import OrderedDict
from collections.abc import Collection
from typing import Final

from dynamo.core.buckets.property_settings import SCRIPTS_BUCKET
from dynamo.core.datatypes import content
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.operations import READ_KEY, Assign, Delete, Remove, Result, Script
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.ids import Actor, Dot, Key
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import BadRequest
from dynamo.features.redis.api.databases import DatabaseService
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.features.redis.node.script_runner import ScriptRunner
from dynamo.features.redis.rules.scripts import SOURCE_BYTES_MAX, script_sha1
from dynamo.node.node import Node

BUCKET: Final = SCRIPTS_BUCKET
HASHES: Final = 64
HASH_BYTES_MAX: Final = 128 * 2**10
CACHE_BYTES_MAX: Final = HASHES * HASH_BYTES_MAX

_ENTRY_BYTES: Final = 256  # overhead counted for each script
_SHA: Final = re.compile(rb"[0-9a-f]{40}")


class ScriptStore:
    """Stores and finds scripts. A script on a key is run as an operation of an update."""

    def __init__(self, node: Node, databases: DatabaseService) -> None:
        self._node = node
        self._databases = databases
        self._cache = OrderedDict[bytes, bytes]()
        self._cache_bytes = 0
        self._clock_s = asyncio.get_running_loop().time

    def cached_source(self, sha: bytes) -> bytes | None:
        """The source of a script, if it is in this node's cache."""
        if sha in self._cache:
            self._cache.move_to_end(sha)
        return self._cache.get(sha)

    def add_to_cache(self, source: bytes) -> bytes:
        """Keep a script on this node only, and return its SHA-1."""
        if self.cached_source(sha := _checked_sha(source)) is None:
            self._cache_source(sha, source)
        return sha

    def evict(self, sha: bytes) -> None:
        """Take a script out of this node's cache."""
        if sha in self._cache:
            self._cache_bytes -= len(self._cache.pop(sha)) + _ENTRY_BYTES

    async def fetch_into_cache(self, shas: Collection[bytes], timeout_s: float) -> None:
        """Load these scripts from the cluster into the cache. Unknown scripts are skipped."""
        deadline_s = self._clock_s() + timeout_s
        uncached = {sha for sha in shas if _SHA.fullmatch(sha) and sha not in self._cache}
        for key in sorted(set(map(script_storage_key, uncached))):
            for sha, field in (await self._read(key, deadline_s)).items():
                if sha in uncached and sha not in self._cache and script_sha1(field.text) == sha:
                    self._cache_source(sha, field.text)

    async def store(self, source: bytes, timeout_s: float) -> None:
        """Store a script in the cluster. Raises a `Failure` if it does not compile."""
        sha = _checked_sha(source)
        deadline_s = self._clock_s() + timeout_s
        self._node.installed[ScriptRunner].compile(source)
        fields = await self._read(key := script_storage_key(sha), deadline_s)
        size_bytes = len(source) + _ENTRY_BYTES
        dropped = [sha]
        for name in reversed(fields):  # newest first, since a hash keeps insertion order
            size_bytes += 0 if name == sha else len(fields[name].text) + _ENTRY_BYTES
            if size_bytes > HASH_BYTES_MAX:
                dropped.append(name)
        # Write the script even if the read found it: it may be on only one replica.
        operations = Remove(Kind.HASH, tuple(dropped)), Assign(Kind.HASH, {sha: source})
        (removed,) = await self._databases.run_key_operations([(key, operations)], deadline_s)
        if removed.refusal is not None:
            raise BadRequest("bucket redis/scripts contains unexpected values; run SCRIPT FLUSH")

    async def flush(self, timeout_s: float) -> None:
        """Delete all stored scripts. Other nodes may go on running those that they have cached."""
        steps = [(_key(number), [Delete()]) for number in range(HASHES)]
        await self._databases.run_key_operations(steps, self._clock_s() + timeout_s)
        self._cache.clear()
        self._cache_bytes = 0

    def run_without_key(self, script: Script, work: WorkCounter) -> Result:
        """Run a Lua script that names no key, on this node.

        Raises `Overloaded` if the node is busy with scripts, or cannot take the script's messages.
        """
        node = self._node
        own = WorkCounter()
        now_ms = self._node.cluster_ms()
        dot = Dot(Actor(b""), node.rng.getrandbits(32))  # seeds `math.random`
        result = node.installed[ScriptRunner].run(
            script, Draft(None, [], dot, UpdateContext(now_ms, now_ms, 0, 3)), own
        )
        work.steps += own.steps
        if result.messages:
            node.installed[Broker].require_send_capacity()
        return result

    async def _read(self, key: Key, deadline_s: float) -> dict[bytes, content.ContentNode]:
        (seen,) = await self._databases.run_key_operations([(key, [READ_KEY])], deadline_s)
        return {} if seen.found is None else dict(seen.found.root.children)

    def _cache_source(self, sha: bytes, source: bytes) -> None:
        self._cache[sha] = source
        self._cache_bytes += len(source) + _ENTRY_BYTES
        while self._cache_bytes > CACHE_BYTES_MAX:
            self.evict(next(iter(self._cache)))


def _checked_sha(source: bytes) -> bytes:
    if len(source) > SOURCE_BYTES_MAX:
        raise BadRequest(f"script must be at most {SOURCE_BYTES_MAX} bytes long")
    return script_sha1(source)


def script_storage_key(sha: bytes) -> Key:
    """The key of the Redis hash in which the script with this SHA-1 is stored."""
    return _key(int(sha[:2], 16) % HASHES)


def _key(number: int) -> Key:
    return Key(*BUCKET, b"%d" % number)
