"""The worker thread of `SyncClient`: hangs, failures, gevent and interpreter exit."""

import asyncio
import sys
import threading

import pytest

from dynamo import SyncClient
from dynamo.client import client as client_module
from dynamo.client.errors import NoAnswer, Unreachable
from dynamo.client.network import worker
from dynamo.client.network.transport import Transport
from tests.unit.client.scripted import STORED, node, refusing_url, says


def by_name(one):
    return one.url.replace("127.0.0.1", "localhost")


def fails(error):
    def fail(*_, **__):
        raise error

    return fail


def test_stuck_thread_does_not_block_request_or_close(monkeypatch):
    async def stuck(*_):
        threads.append(threading.current_thread())
        released.wait(20)

    threads, released = [], threading.Event()
    monkeypatch.setattr(worker, "GRACE_S", 0.1)
    monkeypatch.setattr(Transport, "exchange", stuck)
    with SyncClient([refusing_url()], timeout_s=0.1) as client, pytest.raises(NoAnswer) as failed:
        client.bucket("b").put("k", b"")
    assert not failed.value.definite
    assert all(thread.is_alive() for thread in threads)
    released.set()
    for thread in threads:
        thread.join()


def test_thread_setup_failure_is_definite_error(monkeypatch):
    monkeypatch.setattr(client_module, "Transport", fails(OSError("Too many open files")))
    with pytest.raises(Unreachable, match="open files"):
        SyncClient([refusing_url()]).ping()


async def test_request_succeeds_if_no_thread_can_be_started(monkeypatch):
    def write(url):
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", fails(RuntimeError("interpreter shutdown")))
            SyncClient([url]).bucket("b").put("k", b"v")

    async with node(STORED) as one:
        await asyncio.to_thread(write, by_name(one))
    assert one.bodies == [b"v"]


async def output_of(program, one):
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-Werror", "-c", program, by_name(one)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), 60)
    finally:
        if process.returncode is None:
            process.kill()
    return process.returncode, output.decode()


EXITS = """
import asyncio, atexit, sys, threading
from dynamo import Client, DynamoError, SyncClient

def write(body):
    SyncClient(sys.argv[1:]).bucket("b").put("k", body)

async def write_async(body):
    async with Client(sys.argv[1:]) as client:
        await client.bucket("b").put("k", body)

def after_main():
    threading.main_thread().join()
    write(b"thread")
    asyncio.run(write_async(b"async"))

class Last:
    def __del__(self):
        try:
            self.bucket.put("k", b"lost")
        except DynamoError as failure:
            print("definite:", failure.definite)

last = Last()
bucket = last.bucket = SyncClient(sys.argv[1:]).bucket("b")
atexit.register(write, b"atexit, new client")
atexit.register(bucket.put, "k", b"atexit")
bucket.put("k", b"main")
assert all(each.daemon for each in threading.enumerate()[1:])  # uWSGI's workers would join it
threading.Thread(target=after_main).start()
"""


@pytest.mark.slow
async def test_writes_work_until_atexit_and_fail_afterwards():
    async with node(STORED) as one:
        assert await output_of(EXITS, one) == (0, "definite: True\n")
    assert one.bodies == [b"main", b"thread", b"async", b"atexit", b"atexit, new client"]


GEVENT = """
from gevent import monkey; monkey.patch_all()
import asyncio, os, sys, gevent
from dynamo import SyncClient

def ping_once():
    with SyncClient(sys.argv[1:]) as client:
        client.ping()

shared = SyncClient(sys.argv[1:])
gevent.joinall([*map(gevent.spawn, (shared.ping, shared.ping, ping_once))], raise_error=True)
assert asyncio._get_running_loop() is None
before = len(os.listdir("/dev/fd"))
for _ in range(5):
    ping_once()
assert len(os.listdir("/dev/fd")) < before + 5
"""


@pytest.mark.slow
async def test_gevent_requests_run_concurrently_without_leaks():
    async def once_three_wait(request):
        if len(one.requests) == 3:
            three_wait.set()
        await three_wait.wait()
        return await says(200)(request)

    three_wait = asyncio.Event()
    async with node(once_three_wait) as one:
        assert await output_of(GEVENT, one) == (0, "")


async def test_client_works_without_poll_as_on_windows(monkeypatch):
    def put(url):
        with SyncClient([url]) as client:
            client.bucket("b").put("k", b"v")

    monkeypatch.setattr(worker, "selectors", object())
    async with node(STORED) as one:
        await asyncio.to_thread(put, one.url)
    assert one.bodies == [b"v"]
