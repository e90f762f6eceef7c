"""Quick tests are isolated from the environment, network, date and machine speed."""

import asyncio
import os
import queue
import signal
import socket
import subprocess
import sys
import threading
import time
import warnings
from contextlib import suppress
from pathlib import Path

import pytest
import uvloop

from dynamo import UsageWarning
from tests.isolation.clock import START_DATE_S, IdleClock
from tests.isolation.guard import NotQuick
from tests.isolation.plugin import GUARD

ROOT = Path(__file__).parents[2]


def test_quick_test_inherits_no_environment():
    assert [name for name in os.environ if name.startswith(("DYNAMO_", "FORCE_", "http_"))] == []
    assert [*Path.home().iterdir()] == []
    assert (time.timezone, os.umask(0o022)) == (0, 0o022)
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


@pytest.mark.slow
def test_a_slow_test_inherits_neither_settings_nor_colours():
    assert [name for name in os.environ if name.startswith(("DYNAMO_", "FORCE_"))] == []
    assert os.environ.get("ISOLATION_TEST_PROXY", "unset") == os.environ.get(
        "PYTEST_PROXY", "unset"
    )


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_isolation_holds_with_polluted_environment(workers):
    variables = {"DYNAMO_NODES": "", "FORCE_COLOR": "1", "TZ": "IST-5:30", "http_proxy": ""}
    variables |= {"ISOLATION_TEST_PROXY": "kept", "PYTEST_PROXY": "kept"}
    shell = ["sh", "-c", 'trap "" INT; umask 077; exec "$@"', "sh"]
    words = [sys.executable, "-m", "pytest", f"-n{workers}", "-k", "_test_inherits_", __file__]
    done = subprocess.run(
        [*shell, *words], cwd=ROOT, env=os.environ | variables, capture_output=True, text=True
    )
    assert " 2 passed" in done.stdout, done.stdout + done.stderr


# Only the audit events are raised, so nothing is sent even if the guard is broken.
@pytest.mark.parametrize(
    ("event", "named"),
    [
        (("socket.connect", None, ("192.0.2.1", 80)), "connect to 192.0.2.1"),
        (("socket.connect", None, ("127.0.0.1", 8098)), "connect to port 8098"),
        (("socket.sendto", None, ("2001:db8::1", 53, 0, 0)), "connect to 2001:db8::1"),
        (("socket.getaddrinfo", "db.invalid", 80, 0, 0, 0), "look up 'db.invalid'"),
        (("socket.gethostbyaddr", "192.0.2.1"), "look up '192.0.2.1'"),
        (("subprocess.Popen", "true", ["true"], None, None), "start a process"),
        (("open", "/dev/tty", "r", 0), "open the terminal"),
    ],
)
def test_violation_is_reported_even_if_swallowed(event, named, request):
    with suppress(Exception):
        sys.audit(*event)
    with pytest.raises(NotQuick, match=named):
        request.node.stash[GUARD].raise_refusal()


@pytest.mark.parametrize("use", [uvloop.new_event_loop, lambda: time.process_time()])
def test_real_clocks_are_rejected(use, request):
    with pytest.raises(NotQuick):
        use()
    request.node.stash[GUARD].refusals.clear()


@pytest.mark.parametrize("address", [("127.0.0.2", 1), ("::1", 1), ("localhost", 1), "/run/socket"])
def test_local_addresses_are_allowed(address):
    sys.audit("socket.connect", None, address)


def test_only_project_warnings_are_errors():
    with warnings.catch_warnings(record=True):
        warnings.warn("a dependency has changed", DeprecationWarning, stacklevel=1)
    for category in (UsageWarning, ResourceWarning):
        with pytest.raises(category):
            warnings.warn("a mistake of ours", category, stacklevel=1)


def stall():
    """Keep a thread busy for some milliseconds."""
    return sum(range(10**6))


@pytest.mark.linux
class TestClock:
    def test_clock_starts_at_fixed_date(self):
        assert time.time() == pytest.approx(START_DATE_S, abs=0.1, rel=0)

    def test_saved_time_function_reads_current_clock(self):
        with IdleClock().installed():
            kept = time.monotonic
        time.sleep(3600)
        assert kept() == pytest.approx(time.monotonic(), abs=0.1)

    async def test_waits_advance_virtual_clock(self):
        began_s = time.monotonic()
        await asyncio.sleep(3600)
        await asyncio.to_thread(time.sleep, 3600)
        assert not threading.Event().wait(3600)
        with pytest.raises(queue.Empty):
            queue.Queue().get(timeout=3600)
        assert time.monotonic() - began_s == pytest.approx(4 * 3600, abs=0.1)

    async def test_cpu_work_does_not_trigger_timeouts(self):
        async with asyncio.timeout(0.002):
            stall()
            await asyncio.to_thread(stall)

    async def test_threads_wake_in_deadline_order(self):
        woken = []

        def wake(after_s):
            time.sleep(after_s)
            stall()
            woken.append(after_s)

        await asyncio.gather(*[asyncio.to_thread(wake, after_s) for after_s in (3, 1, 2)])
        assert woken == [1, 2, 3]

    async def test_kernel_buffered_bytes_arrive_before_timeout(self):
        """Nagle's algorithm keeps the second byte until the first is acknowledged."""
        loop = asyncio.get_running_loop()
        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            socket.create_connection(server.getsockname()) as sender,
            server.accept()[0] as receiver,
        ):
            receiver.setblocking(False)
            receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            sender.send(b"a")
            sender.send(b"b")
            received = b""
            async with asyncio.timeout(0.01):
                while received != b"ab":
                    received += await loop.sock_recv(receiver, 2)
