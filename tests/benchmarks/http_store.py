"""A cluster of this store, and its HTTP requests, as `socket_load.py` needs them."""

import asyncio
import json
import re
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection

from dynamo.local.cluster import LocalCluster
from dynamo.storage.disk.lmdb_check import DATA_FILE
from dynamo.storage.disk.log.frames import BLOCK_BYTES, SALT_BYTES
from dynamo.storage.disk.log.log_files import LOG_FILES
from tests.benchmarks.socket_load import (
    LOAD_TRIES_MAX,
    REPLY_S_MAX,
    VALUE_BYTES,
    Refused,
    WrongReply,
    value_of,
)

_TARGET = b"/buckets/b/keys/k%d HTTP/1.1\r\nHost: localhost\r\n"
_GET = b"GET %b\r\n" % _TARGET
_PUT = b"PUT %bContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % (
    _TARGET,
    VALUE_BYTES,
)
_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)", re.IGNORECASE)

_PAGE_KEYS = 256
_COMPACT_S_MAX = 900


class HttpStore:
    """Uses a bucket with the default properties (N=3, R=W=2), and overwrites without a context."""

    def __init__(self, ports):
        self.ports = ports

    def connect(self, node):
        return socket.create_connection(("127.0.0.1", self.ports[node]), REPLY_S_MAX)

    def encode(self, request):
        is_write, key = request
        return _PUT % key + value_of(key) if is_write else _GET % key

    def is_answered(self, request, received):
        head, end, body = received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not end or (length and len(body) < int(length[1])):
            return False
        status = int(head[9:12])
        if status >= 500:
            raise Refused(f"{status} {body[:200].decode(errors='replace')}")
        if (status, body) != ((204, b"") if request.is_write else (200, value_of(request.key))):
            raise WrongReply(f"{request}: {bytes(received)!r}")
        return True


class DynamoStore(HttpStore):
    """A local cluster, which an `asyncio.Runner` starts and stops."""

    name = "dynamo"
    finishes_writes_at_rest = True

    def __init__(self, cluster, base_port, command, runner):
        self.nodes = range(len(cluster.nodes))
        super().__init__([base_port + node for node in self.nodes])
        self._cluster = cluster
        self._command = command
        self._run = runner.run

    @property
    def pids(self):
        return [node.pid for node in self._cluster.nodes.values()]

    def load(self, keys):
        """Write each key, in bulk requests to all nodes."""
        with ThreadPoolExecutor(len(self.ports)) as threads:
            [*threads.map(partial(self._load_page, keys), range(0, keys, _PAGE_KEYS))]

    def flush(self):
        """Nothing to do: a node checkpoints its log within two seconds of the last write."""

    def compact(self):
        self._run(self._cluster.stop())
        command = (*self._command, "compact", "--data-dir", self._cluster.data_dir)
        subprocess.run(command, check=True, timeout=_COMPACT_S_MAX)
        self._run(self._cluster.start())

    def restart(self, node):
        self._run([*self._cluster.nodes.values()][node].restart())
        self._run(self._cluster.wait_until_connected())

    def data_files(self):
        return list(self._cluster.data_dir.rglob(DATA_FILE))

    def checkpoint_count(self):
        """The mean number of checkpoints per node so far. Each one starts a new log generation."""
        return sum(
            max(_log_generation(path.with_name(name)) for name in LOG_FILES)
            for path in self.data_files()
        ) / len(self.nodes)

    def _load_page(self, keys, first):
        rows = [
            {"key": f"k{key}", "value": value_of(key).decode(), "content_type": "application/json"}
            for key in range(first, min(keys, first + _PAGE_KEYS))
        ]
        port = self.ports[first // _PAGE_KEYS % len(self.ports)]
        for pause_s in range(LOAD_TRIES_MAX):
            time.sleep(pause_s)
            with closing(HTTPConnection("127.0.0.1", port, REPLY_S_MAX)) as link:
                headers = {"Content-Type": "application/json"}
                link.request("POST", "/buckets/b/bulk/put", json.dumps({"keys": rows}), headers)
                if (answer := link.getresponse().read()).startswith(b'{"failed":0,'):
                    return
        raise SystemExit(f"{self.name} keeps refusing writes: {answer[-200:]!r}")


def _log_generation(path):
    with path.open("rb") as log:
        log.seek(BLOCK_BYTES + SALT_BYTES)
        return int.from_bytes(log.read(8))


@contextmanager
def dynamo_cluster(directory, base_port, command, nodes, **options):
    """Runs the nodes on consecutive ports from `base_port`, with `LocalCluster`'s options."""
    cluster = LocalCluster(directory, nodes=nodes, base_port=base_port, command=command, **options)
    with asyncio.Runner() as runner:
        runner.run(cluster.start())
        try:
            yield DynamoStore(cluster, base_port, command, runner)
        finally:
            runner.run(cluster.stop())
