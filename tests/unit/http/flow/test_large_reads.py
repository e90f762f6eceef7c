"""Values that are known to be large are read one or two at a time."""

import asyncio
import gc

import pytest

from dynamo.api import large_reads
from dynamo.api.large_reads import AT_ONCE_MAX, VALUE_BYTES, LargeReadLimiter
from dynamo.core.ids import Bucket, Key
from dynamo.node.requests.key_request import KeyRequest
from tests.support.http_client import connected, serving
from tests.unit.http.nodes import HeldReads, running, until

K = "/buckets/b/keys/k"


@pytest.mark.parametrize(("size", "at_once"), [(VALUE_BYTES, 10), (VALUE_BYTES + 1, AT_ONCE_MAX)])
@pytest.mark.parametrize("is_read_first", [False, True])
async def test_concurrent_large_reads_are_limited(size, at_once, is_read_first):
    async with (
        running(object_bytes_max=2**22) as node,
        serving(node) as writer,
        serving(node) as reader,
    ):
        asked = reader if is_read_first else writer  # the reader has stored nothing itself
        async with connected(writer) as client, connected(asked) as other:
            await client.put(K, bytes(size))
            if is_read_first:
                await other.get(K)
        reads = HeldReads(node)

        async def read():
            async with connected(asked) as client:
                return (await client.get(K)).body

        answers = asyncio.gather(*(read() for _ in range(10)))
        await until(lambda: reads.waiting == at_once)
        reads.let_go.set()
        assert set(await answers) == {bytes(size)}
        assert reads.waiting_max == at_once


async def test_large_read_wait_timeout_returns_503(monkeypatch):
    monkeypatch.setattr(large_reads, "WAIT_S_MAX", 0.01)
    async with running(object_bytes_max=2**22) as node, serving(node) as server:
        reads = HeldReads(node)
        async with connected(server) as one, connected(server) as two, connected(server) as three:
            await one.put(K, bytes(VALUE_BYTES + 1))
            waiting = [asyncio.create_task(client.get(K)) for client in (one, two)]
            await until(lambda: reads.waiting == AT_ONCE_MAX)
            response = await three.get(K)
            assert (response.status, response.headers["retry-after"]) == (503, "1")
            reads.let_go.set()
            assert [(await answer).status for answer in waiting] == [200, 200]


def test_large_key_cache_is_bounded():
    reads = LargeReadLimiter()
    keys = [Key(b"default", b"b", b"%d" % i) for i in range(5000)]
    for key in keys:
        reads.remember_large(key)
    assert sum(reads.is_known_large(key) for key in keys) == 4096
    assert reads.is_known_large(keys[-1])
    assert not reads.is_known_large(keys[0])


async def test_rejected_write_is_freed_without_garbage_collection():
    async with (
        running(siblings_max=1) as node,
        serving(node) as server,
        connected(server) as client,
    ):
        await node.bucket_properties.change(Bucket(b"default", b"b"), {"allow_mult": True})
        await client.put(K, b"first")
        gc.collect()
        gc.disable()
        try:
            assert (await client.put(K, b"second")).status == 400
            await client.get("/ping")
            assert not [one for one in gc.get_objects() if type(one) is KeyRequest]
        finally:
            gc.enable()
