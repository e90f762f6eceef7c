"""A real `redis-server` for the time of a test."""

import shutil
import socket
import subprocess
import time
from contextlib import contextmanager

from chaos.clusters.local.ports import free_ports


@contextmanager
def redis_server(folder, *options, config=()):
    """Its port. It keeps nothing on disk. `config` has the file that a Sentinel needs."""
    assert shutil.which("redis-server"), "this test requires redis-server on PATH"
    (port,) = free_ports(1)
    command = ["redis-server", *config, "--port", port, "--bind", "127.0.0.1", "--save", ""]
    command += options
    with subprocess.Popen([*map(str, command)], cwd=folder, stdout=subprocess.DEVNULL) as server:
        try:
            while not _listens(port):
                assert server.poll() is None, "redis-server has exited"
                time.sleep(0.01)
            yield port
        finally:
            server.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
