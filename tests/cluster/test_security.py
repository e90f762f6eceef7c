"""TLS and authentication on real nodes, including docs/operate/security.md under load."""

import asyncio
import os
import re
import shutil
import signal
import socket
import ssl
import sys
import time
from dataclasses import replace
from functools import partial

import pytest
from click.testing import CliRunner

from dynamo import Client, Denied
from dynamo.bench.cpu import rss_bytes
from dynamo.cli import main
from dynamo.credentials import find_credentials, read_login_file
from dynamo.local.cluster import LocalCluster
from tests.cluster.witnesses import Witnesses
from tests.support.processes import dynamo, eventually, free_base_port

pytestmark = pytest.mark.cluster


async def run(*words):
    """The output of a command that succeeds."""
    result = await asyncio.to_thread(CliRunner().invoke, main, list(map(str, words)))
    assert result.exit_code == 0, result.output
    return result.stdout


def serial_of(node, ca_file):
    """That of the certificate which a new connection is shown."""
    context = ssl.create_default_context(cafile=ca_file)
    plain = socket.create_connection(("127.0.0.1", node.config.http_port), timeout=30)
    with context.wrap_socket(plain, server_hostname="localhost") as connection:
        return connection.getpeercert()["serialNumber"]


async def test_secure_up_prints_working_commands_and_leaks_no_secrets(tmp_path):
    assert shutil.which("curl"), "this test requires curl on PATH"
    port, directory = free_base_port(2), tmp_path / "trial"
    options = ("--nodes", 2, "--base-port", port, "--data-dir", directory)
    async with dynamo("up", "--secure", *options) as up:
        await up.says("Ctrl-C to stop")
        lines = re.findall(r"^  ((?:export|dynamo put|sed) .*)$", up.output, re.MULTILINE)
        lines.insert(0, f"PATH={os.path.dirname(sys.executable)}:$PATH")
        shell = await asyncio.create_subprocess_exec(
            "sh", "-ec", "\n".join(lines), stdout=asyncio.subprocess.PIPE
        )
        assert (await shell.communicate())[0] == b"hello"
        async with Client([f"http://127.0.0.1:{port}"]) as stranger:
            with pytest.raises(Denied):
                await stranger.bucket("b").get("k")
        await run("backup", "--data-dir", directory, tmp_path / "backup")
        assert await up.ends(signal.SIGTERM) == 0
    password = read_login_file(directory / "admin.login")[1]
    assert password not in up.output
    assert not any(path.stat().st_mode & 0o077 for path in (directory, directory / "n1/log"))
    for file in [*directory.glob("n*/log"), *(tmp_path / "backup").rglob("*")]:
        if file.is_file():
            assert not re.search(b"PRIVATE KEY|dyn_[-\\w]{43}", file.read_bytes()), file


@pytest.mark.linux
async def test_large_tls_response_reaches_slow_client_without_leaking_buffers(tmp_path):
    value = os.urandom(8_000_000)  # more than the buffers of the system take

    def fetched(pause_s, more=""):
        plain = socket.socket()
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2**16)
        plain.settimeout(30)
        plain.connect(("127.0.0.1", node.config.http_port))
        connection = login.tls.wrap_socket(plain, server_hostname="localhost")
        connections.append(connection)
        head = f"Host: localhost\r\nAuthorization: {login.headers['Authorization']}\r\n{more}"
        connection.sendall(f"GET /buckets/b/keys/k HTTP/1.1\r\n{head}\r\n".encode())
        time.sleep(pause_s)
        with connection.makefile("rb") as answer:
            while answer.readline().strip():
                pass
            return answer.read(len(value))

    connections = []
    cluster = LocalCluster(tmp_path, nodes=1, base_port=free_base_port(1), secure=True)
    async with cluster, Client(cluster.urls, **cluster.credentials) as client:
        node, login = cluster.nodes["n1"], find_credentials(**cluster.credentials)
        await client.bucket("b").put("k", value)
        try:
            assert await asyncio.to_thread(fetched, 1.5, "Connection: close\r\n") == value
            before_bytes = rss_bytes(node.pid)
            for _ in range(10):
                assert await asyncio.to_thread(fetched, 0) == value
            assert rss_bytes(node.pid) - before_bytes < 5 * len(value)
        finally:
            for connection in connections:
                connection.close()


@pytest.mark.thorough
async def test_requests_succeed_while_enabling_security_and_renewing_certificates(tmp_path):
    async def in_turn(**settings):
        for node in cluster.nodes.values():
            node.reconfigure(partial(replace, certs_dir=str(certs / node.node_id), **settings))
            await node.stop()
            assert node.exit_status == 0
            await node.restart()
            await cluster.wait_until_connected()
            await clients.go_on(50)

    certs, clients = tmp_path / "certs", Witnesses("b", keys=100)
    login = {"login_file": tmp_path / "shop.login", "ca_file": certs / "ca.pem"}
    async with LocalCluster(tmp_path / "data", nodes=3, base_port=free_base_port(3)) as cluster:
        as_admin = ("--config", cluster.nodes["n1"].settings_path)
        await clients.write_all(cluster.urls)
        async with clients.asking(cluster.urls):
            await run("cert", "create", certs, "--cluster", "dynamo", *cluster.nodes)
            await in_turn(peer_tls="accept")
            await in_turn(peer_tls="offer")
            await in_turn(peer_tls="require", logins="trial")
            await run("user", "add", "shop", "--save", login["login_file"], *as_admin)
            sentence = "grant riak_kv.get,riak_kv.put on default b to shop"
            await run(*sentence.split(), *as_admin)
        assert all(url.startswith("https://") for url in cluster.urls)
        async with clients.asking(cluster.urls, **login):
            await in_turn(logins="required")
            look = partial(asyncio.to_thread, serial_of, ca_file=login["ca_file"])
            before = {node: await look(node) for node in cluster.nodes.values()}
            await run("cert", "create", certs)

            async def are_renewed():
                return all([await look(node) != serial for node, serial in before.items()])

            await eventually(are_renewed, within_s=60, what="new certificates are shown")
            await cluster.nodes["n3"].restart()  # the nodes meet with the new ones too
            await cluster.wait_until_connected()
        await clients.read_all(cluster.urls, **login)
        assert (clients.failures, clients.wrong) == ([], [])
        for url in cluster.urls:
            async with Client([url], ca_file=login["ca_file"]) as stranger:
                with pytest.raises(Denied):
                    await stranger.bucket("b").get("0")
