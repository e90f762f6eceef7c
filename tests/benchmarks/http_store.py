"""Three nodes of this store, and their HTTP requests, as `socket_load.py` needs them."""

import asyncio
import re
import socket
from contextlib import contextmanager

from dynamo.local.cluster import LocalCluster
from dynamo.storage.disk.lmdb_check import DATA_FILE
from tests.benchmarks.socket_load import REPLY_S_MAX, VALUE_BYTES, Refused, WrongReply, value_of

_TARGET = b"/buckets/b/keys/k%d HTTP/1.1\r\nHost: localhost\r\n"
_GET = b"GET %b\r\n" % _TARGET
_PUT = b"PUT %bContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % (
    _TARGET,
    VALUE_BYTES,
)
_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)")


class HttpStore:
    """Uses a bucket with the default properties: N=3, R=W=2, and no siblings."""

    name = "dynamo"

    def __init__(self, ports, pids=(), directory=None):
        self.pids = pids
        self._ports = ports
        self._directory = directory

    def connect(self, node):
        return socket.create_connection(("127.0.0.1", self._ports[node]), REPLY_S_MAX)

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

    def flush(self):
        """Nothing to do: a node checkpoints its log within two seconds of the last write."""

    def data_files(self):
        return list(self._directory.rglob(DATA_FILE))


@contextmanager
def dynamo_cluster(directory, base_port):
    """Runs the nodes on three ports from `base_port`."""
    cluster = LocalCluster(directory, nodes=3, base_port=base_port)
    with asyncio.Runner() as runner:
        runner.run(cluster.start())
        try:
            pids = [node.pid for node in cluster.nodes.values()]
            yield HttpStore(range(base_port, base_port + 3), pids, directory)
        finally:
            runner.run(cluster.stop())
