"""A client of the guide's deployment, which connects from the admin host as the user `app`."""

import ssl
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException, HTTPSConnection
from itertools import count

from tests.deployment.guide import FRONTS
from tests.deployment.hosts import entered, until

FRONT = FRONTS["front"]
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
