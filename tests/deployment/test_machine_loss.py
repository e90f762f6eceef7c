"""The guide's deployment under load, while one machine is isolated, destroyed and replaced."""

import io
import re
import ssl
import threading
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException, HTTPSConnection
from itertools import count

import pytest

from dynamo.core.dumps.frames import FrameReader
from tests.deployment.guide import FRONTS, blocks, booted, run_section
from tests.deployment.hosts import entered, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

FRONT = FRONTS["front"]
VICTIM = "10.0.0.1"  # founded the cluster, and is first in every node list
SURVIVORS = ("10.0.0.2", "10.0.0.3")
REPLACEMENT = "10.0.0.4"
WRITERS = 6  # HAProxy connects one to each node


class Application:
    """Writes distinct keys with the default quorum. A key's value is its name."""

    def __init__(self, front):
        self.acknowledged = []
        self._numbers = count()
        self._namespace = front.namespace
        self._tls = ssl.create_default_context(cadata=front.do("cat shop/ca.pem"))
        login = b64encode(front.do("cat shop/logins/app.login").strip().encode()).decode()
        self._headers = {"Authorization": f"Basic {login}", "Content-Type": "text/plain"}

    @contextmanager
    def connect(self, host, port=8098):
        connection = HTTPSConnection(host, port, context=self._tls, timeout=30)
        with entered(self._namespace), closing(connection):
            yield connection

    def request(self, connection, method, path, body=None):
        connection.request(method, path, body, self._headers)
        with connection.getresponse() as response:
            return response.status, response.read().decode()

    def write(self, connection):
        key = f"order-{next(self._numbers):07}"
        status, _ = self.request(connection, "PUT", f"/buckets/orders/keys/{key}", key)
        if status == 204:
            self.acknowledged.append(key)
        return status

    def wait_for_writes(self):
        target = len(self.acknowledged) + 100
        until(lambda: len(self.acknowledged) >= target)

    @contextmanager
    def writing(self):
        stop = threading.Event()
        with ThreadPoolExecutor(WRITERS) as threads:
            writers = [threads.submit(self._write_until, stop) for _ in range(WRITERS)]
            try:
                yield
            finally:
                stop.set()
            for writer in writers:
                writer.result()

    def _write_until(self, stop):
        while not stop.is_set():
            with self.connect(FRONT) as connection, suppress(OSError, HTTPException):
                while not stop.wait(0.2):
                    self.write(connection)


def keys_in_nightly_dump(front):
    front.do("rm /var/backups/dynamo/*; /etc/cron.daily/dynamo")
    content = b64decode(front.do("base64 /var/backups/dynamo/*.dump"))
    keys = set()
    for page in FrameReader(io.BytesIO(content).read).read_pages():
        assert not page.may_lack
        keys.update(key.decode() for key in re.findall(rb"order-\d{7}", b" ".join(page.keys)))
    return keys


def replace_victim(front):
    steps = blocks("operate/members.md", "Replace a machine at a new address", "as root")
    start, plan, commit = (commands for _, commands in steps)
    front.do(start)
    until(lambda: {"n4", "n4-2"} <= set(re.findall(r"[\w-]+", front.do("dynamo cluster status"))))
    plan_id = re.search(r"(?m)^plan (\w+)", front.do(plan))[1]
    front.do(commit.replace("PLAN", plan_id))


def assert_victim_has_no_quorum(application, port):
    with application.connect(VICTIM, port) as connection:
        until(lambda: application.request(connection, "GET", "/ready?quorum=http")[0] == 503)
        assert application.write(connection) == 503


def test_losing_isolated_machine_loses_no_acknowledged_write(debian, software, tmp_path):
    with booted([FRONT, VICTIM, *SURVIVORS, REPLACEMENT], debian, software, tmp_path) as machines:
        front = machines[FRONT]
        run_section(machines, "operate/deployment.md", "Three machines")
        application = Application(front)

        with application.writing():
            application.wait_for_writes()
            for survivor in SURVIVORS:
                machines[VICTIM].drop_packets_to(survivor)
                machines[survivor].drop_packets_to(VICTIM)
            for port in (8098, 8099):
                assert_victim_has_no_quorum(application, port)
            application.wait_for_writes()

            before_dump = set(application.acknowledged)
            assert before_dump - keys_in_nightly_dump(front) == set()

            machines[VICTIM].destroy()
            application.wait_for_writes()
            replace_victim(front)
            application.wait_for_writes()

        status = front.do("dynamo status --wait-s 120")
        assert "6 nodes on 3 machines, 6 answer" in status, status
        with application.connect(FRONT) as connection:
            for key in application.acknowledged:
                path = f"/buckets/orders/keys/{key}"
                assert application.request(connection, "GET", path) == (200, key)
