"""The nodes and the HAProxy of the worked deployment, while the network between the nodes fails."""

import csv
import socket
import ssl
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, suppress
from http.client import HTTPException, HTTPSConnection
from itertools import count

import pytest

from dynamo.credentials import read_login_file
from tests.deployment.hosts import entered, network, run, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(600)]

NODES, FRONT = {"n1": "10.0.0.1", "n2": "10.0.0.2", "n3": "10.0.0.3"}, "10.0.0.10"
DYNAMO = (sys.executable, "-m", "dynamo")
POOL = 6


class Deployment:
    def __init__(self, stack, home):
        self._stack, self._home = stack, home
        self._namespaces = stack.enter_context(network([*NODES.values(), FRONT]))
        options = ("--balancer", FRONT, "--partitions", 256)
        run(*DYNAMO, "prepare", home / "shop", *NODES.values(), *options)
        (home / "stats.cfg").write_text(f"global\n    stats socket {home}/stats\n")
        self._start(FRONT, "haproxy", "-f", "stats.cfg", "-f", "shop/haproxy/haproxy.cfg")
        for node in NODES:
            self._start_node(node)
        on_n1 = ("ip", "netns", "exec", self._namespaces[NODES["n1"]], *DYNAMO)
        config = ("--config", home / "shop/n1/node.toml")
        until(lambda: run(*on_n1, "status", "--wait-s", 60, *config))
        run(*on_n1, "user", "add", "admin", "--admin", "--save", home / "login", *config)
        self.login = read_login_file(home / "login")
        self.tls = ssl.create_default_context(cafile=home / "shop/ca.pem")
        stack.enter_context(entered(self._namespaces[FRONT]))

    def _start_node(self, node):
        settings = self._home / "shop" / node / "node.toml"
        settings.write_text(settings.read_text().replace("/var/lib/dynamo", f"../../{node}"))
        self._start(NODES[node], *DYNAMO, "serve", "--config", settings)

    def _start(self, address, *command):
        command = ("ip", "netns", "exec", self._namespaces[address], *command)
        with (self._home / f"{address}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self._home, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def link(self, one, other, *, works):
        """Between two nodes. Packets for a wrong hardware address vanish without an error."""
        for source, target in [(one, other), (other, one)]:
            ip = ("ip", "-n", self._namespaces[NODES[source]], "neighbour")
            if works:
                run(*ip, "delete", NODES[target], "dev", "eth0")
            else:
                run(*ip, "replace", NODES[target], "dev", "eth0", "lladdr", "02:00:00:00:00:01")

    def until_passing(self, *nodes):
        """Wait until HAProxy has exactly these nodes in service at both front ends."""

        def is_so():
            with socket.socket(socket.AF_UNIX) as stats:
                stats.connect(str(self._home / "stats"))
                stats.sendall(b"show stat\n")
                rows = [*csv.DictReader(stats.makefile())]
            states = {(row["# pxname"], row["svname"]): row["status"] for row in rows}
            return all(
                states[front_end, node] == ("UP" if node in nodes else "DOWN")
                for front_end in ("http", "redis")
                for node in NODES
            )

        until(is_so, within_s=60)


class Pooled:
    """A connection of a pool: it stays open, and is replaced if it was closed while idle."""

    _keys = count()

    def __init__(self, deployment):
        self._deployment = deployment
        self._connection = None

    def writes(self, **options):
        key = f"k{next(self._keys)}"
        if self._connection is not None:
            with suppress(OSError, HTTPException):
                return self._write(key, **options)
            self.close()
        self._connection = self._connect()
        return self._write(key, **options)

    def close(self):
        if self._connection is not None:
            self._connection.close()


class Http(Pooled):
    def _connect(self):
        return HTTPSConnection(FRONT, 8098, context=self._deployment.tls, timeout=20)

    def _write(self, key, query=""):
        login = b64encode(":".join(self._deployment.login).encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "text/plain"}
        self._connection.request("PUT", f"/buckets/b/keys/{key}{query}", "v", headers)
        with self._connection.getresponse() as answer:
            answer.read()
            return answer.status == 204


class Redis(Pooled):
    def _connect(self):
        plain = socket.create_connection((FRONT, 6379), timeout=20)
        self._connection = self._deployment.tls.wrap_socket(plain, server_hostname=FRONT)
        assert self._ask("AUTH", *self._deployment.login) == b"+OK\r\n"
        return self._connection

    def _write(self, key):
        return self._ask("SET", key, "v") == b"+OK\r\n"

    def _ask(self, *words):
        self._connection.sendall(f"{' '.join(words)}\r\n".encode())
        if not (reply := self._connection.recv(4096)):
            raise ConnectionResetError
        return reply


def failures(pool, **options):
    return sum(not one.writes(**options) for _ in range(10) for one in pool)


def test_haproxy_prefers_nodes_with_quorum_and_falls_back_to_live_nodes(tmp_path):
    with ExitStack() as stack:
        site = Deployment(stack, tmp_path)
        http, redis = ([front_end(site) for _ in range(POOL)] for front_end in (Http, Redis))
        for one in http + redis:
            stack.callback(one.close)
        site.until_passing("n1", "n2", "n3")
        until(lambda: failures(http + redis) == 0)  # all nodes know the user

        site.link("n3", "n1", works=False)
        site.link("n3", "n2", works=False)
        site.until_passing("n1", "n2")
        assert failures(http + redis) == 0

        site.link("n1", "n2", works=False)
        site.until_passing()
        assert failures(http, query="?w=1&dw=1") == 0
        assert failures(redis) == 10 * POOL

        site.link("n1", "n2", works=True)  # the pools have connections to n3 again, as a backup
        site.until_passing("n1", "n2")
        assert failures(http + redis) == 0

        site.link("n3", "n1", works=True)
        site.link("n3", "n2", works=True)
        site.until_passing("n1", "n2", "n3")
        assert failures(http + redis) == 0
