"""`SyncClient` is `Client` without an event loop, for any number of threads and processes."""

import asyncio
import gc
import inspect
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import web

from dynamo import TEXT, Client, SyncClient
from dynamo.client import sync_client
from dynamo.client.buckets import BucketClient
from dynamo.client.datatypes.keys import DataTypeKey
from dynamo.client.errors import Unreachable
from dynamo.client.regions import RegionAdmin
from dynamo.client.users import Users
from dynamo.errors import BadRequest
from tests.unit.client.scripted import MISSING, STORED, VCLOCK, node, refusing_url, says

pytestmark = pytest.mark.core


async def shows_its_key(request):
    return web.Response(text=request.path.rpartition("/")[2], headers=VCLOCK)


def client_threads():
    return [thread for thread in threading.enumerate() if thread.name == "dynamo-client"]


def surface(kind):
    methods = inspect.getmembers(kind, inspect.isfunction)
    return {
        name: [
            str(parameter).replace("sync_client.SyncBucketClient", "buckets.BucketClient")
            for parameter in inspect.signature(method).parameters.values()
        ]
        for name, method in methods
        if not name.startswith("_")
    }


def leaves(kind):
    return [leaf for below in kind.__subclasses__() for leaf in leaves(below)] or [kind]


@pytest.mark.parametrize("awaited", [Client, BucketClient, Users, *leaves(DataTypeKey)])
def test_methods_match_async_client(awaited):
    assert surface(getattr(sync_client, f"Sync{awaited.__name__}")) == surface(awaited)


def test_region_methods_match_async_client():
    assert surface(sync_client.SyncRegions) == surface(RegionAdmin)


def test_constructor_and_errors_match_async_client():
    assert inspect.signature(SyncClient) == inspect.signature(Client)
    with SyncClient([refusing_url()]) as client, pytest.raises(Unreachable):
        client.bucket("b").get("k")


async def test_concurrent_reads_survive_close_from_other_threads():
    def read(client, key):
        with client:
            value = client.bucket("b", codec=TEXT).get(key).value
        if key.endswith("7"):
            client.close()
        return value

    keys = [f"k{number}" for number in range(60)]
    async with node(shows_its_key) as one:
        client = SyncClient([one.url])
        with ThreadPoolExecutor(8) as pool:
            reads = [asyncio.wrap_future(pool.submit(read, client, key)) for key in keys]
            assert await asyncio.gather(*reads) == keys
    assert client_threads() == []


async def test_garbage_collected_client_stops_its_thread():
    async with node(STORED) as one:
        await asyncio.to_thread(lambda: SyncClient([one.url]).bucket("b").put("k", b""))
        gc.collect()
        assert client_threads() == []


async def test_callback_runs_in_calling_thread_and_may_use_client():
    def use(url):
        def change(_):
            assert threading.current_thread() is caller
            with pytest.raises(RuntimeError):
                asyncio.get_running_loop()
            return bucket.get("other").value

        caller = threading.current_thread()
        with SyncClient([url]) as client:
            bucket = client.bucket("b", codec=TEXT)
            return bucket.update("k", change)

    async with node(MISSING, shows_its_key, STORED) as one:
        assert await asyncio.to_thread(use, one.url) == "other"


async def test_async_loader_is_rejected():
    def use(url):
        with SyncClient([url]) as client, pytest.raises(BadRequest, match="coroutine"):
            client.bucket("b").get_or_load("k", lambda: asyncio.sleep(0))

    async with node(MISSING) as one:
        await asyncio.to_thread(use, one.url)


async def test_listing_iterator_can_be_abandoned():
    def use(url):
        with SyncClient([url]) as client:
            assert next(client.bucket("b").list_keys()) == "a"
            return list(client.list_buckets(bucket_type="t"))

    keys = says(200, b'{"keys":["a","b"]}{"keys":[]}')
    async with node(keys, says(200, b'{"buckets":["b"]}{"buckets":[]}')) as one:
        assert await asyncio.to_thread(use, one.url) == ["b"]
    assert one.requests[1].path == "/types/t/buckets"


FORKS = """
import os, sys, warnings
from dynamo import TEXT, SyncClient

# From 3.12 on, Python warns of every fork while a thread runs, and the client has one.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)

with SyncClient(sys.argv[1:], timeout_s=5) as client:
    bucket = client.bucket("b", codec=TEXT)
    bucket.get("warm")
    for name in ("a", "b", "c"):
        if os.fork() == 0:
            sys.exit(any(bucket.get(name).value != name for _ in range(10)))
    assert [os.wait()[1] for _ in range(3)] == [0, 0, 0]
    assert bucket.get("parent").value == "parent"
"""


@pytest.mark.slow
async def test_forked_workers_do_not_interfere_with_parent():
    async with node(shows_its_key) as one:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", FORKS, one.url, stderr=asyncio.subprocess.PIPE
        )
        _, errors = await process.communicate()
    assert (process.returncode, errors.decode()) == (0, "")
