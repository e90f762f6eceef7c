"""Requests for large values wait for memory before they start."""

import asyncio
import gc
import socket
import struct

import pytest

from dynamo.api.memory.sizes import KEYS_MAX, ValueSizes
from dynamo.core.ids import Bucket, Key
from dynamo.node.requests.key_request import KeyRequest
from tests.support.http_client import connected, memory_of, serving
from tests.unit.http.nodes import STARTED_AT_MS, running, until

K = "/buckets/b/keys/k"
BODY = bytes(2**19)


@pytest.mark.parametrize("method", ["GET", "HEAD", "DELETE"])
async def test_request_for_large_value_waits_for_memory_until_its_timeout(node, method):
    async with serving(node) as server, connected(server) as client:
        await client.put(K, BODY)
        memory = memory_of(server)
        lease = memory.work.charge("other", 2**30)
        response = await client.ask(method, f"{K}?timeout=50")
        assert (response.status, response.headers["retry-after"]) == (503, "1")
        assert (await client.put(f"{K}small", b"v")).status == 204
        waiting = asyncio.create_task(client.ask(method, K))
        await until(lambda: memory.waiting_count)
        memory.work.release(lease)
        assert (await waiting).status in (200, 204)
        await until(lambda: memory.reserved_bytes == 0)


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("cause", ["deadline", "reset", "close", "freeze"])
async def test_write_is_checked_again_after_waiting_for_memory(method, cause):
    now_ms = STARTED_AT_MS
    async with (
        running(wall_ms=lambda: now_ms) as node,
        serving(node) as server,
        connected(server) as client,
    ):
        await client.put(K, BODY)
        memory = memory_of(server)
        lease = memory.work.charge("other", 2**30)
        with socket.create_connection(("127.0.0.1", server.port)) as writer:
            writer.sendall(
                f"{method} {K} HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 0\r\n"
                f"X-Dynamo-Deadline: {now_ms + 100}\r\n\r\n".encode()
            )
            await until(lambda: memory.waiting_count)
            now_ms += 200 if cause == "deadline" else 1
            if cause == "freeze":
                server.dispatcher.freezes._active_at_s -= 60
            elif cause == "close":
                await asyncio.sleep(0.05)  # an immediate close would be taken for a half-close
                writer.close()
            elif cause == "reset":
                writer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                writer.close()
            memory.work.release(lease)
            await until(lambda: memory.reserved_bytes == 0)
        assert len((await client.get(K)).body) == len(BODY)


async def test_concurrent_uploads_beyond_memory_limit_succeed():
    async with (
        running() as node,
        serving(node) as server,
    ):
        memory_of(server).buffers.bytes_max = 4 * len(BODY)

        async def put_and_get(number):
            async with connected(server) as client:
                await client.put(f"{K}{number}", BODY)
                return (await client.get(f"{K}{number}")).body == BODY

        assert all(await asyncio.gather(*map(put_and_get, range(24))))
        await until(lambda: memory_of(server).reserved_bytes == 0)


async def test_large_key_cache_is_bounded(node):
    sizes = ValueSizes(node.stores.objects.large)
    keys = [Key(b"default", b"b", b"%d" % i) for i in range(5000)]
    for key in keys:
        sizes.record(key, key.key, len(BODY))
    assert [key for key in keys if sizes.expected_bytes(key, key.key)] == keys[-KEYS_MAX:]


def live_requests_by_id():
    requests = (found for found in gc.get_objects() if issubclass(type(found), KeyRequest))
    return {id(request): request for request in requests}


async def test_rejected_write_is_freed_without_garbage_collection():
    async with (
        running(siblings_max=1) as node,
        serving(node) as server,
        connected(server) as client,
    ):
        await node.bucket_properties.change(Bucket(b"default", b"b"), {"allow_mult": True})
        await client.put(K, b"first")
        gc.collect()
        # Earlier tests in this process may still hold requests.
        earlier = live_requests_by_id()
        gc.disable()
        try:
            assert (await client.put(K, b"second")).status == 400
            await client.get("/ping")
            assert live_requests_by_id().keys() <= earlier.keys()
        finally:
            gc.enable()
