"""The files of `dynamo prepare --route-by-key`, with real nodes, TLS and logins."""

import base64
import http.client
import json
import os
import random
import re
import shutil
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from urllib.parse import quote

import pytest
from click.testing import CliRunner

from dynamo.api.password_checks import ATTEMPTS_MAX
from dynamo.cli import main
from tests.search import sized
from tests.support.processes import START_S_MAX, free_base_port
from tests.support.watch_client import values_of, watching

pytestmark = [pytest.mark.cluster, pytest.mark.linux, pytest.mark.timeout(300)]

NODES = {"n1": "127.0.0.1", "n2": "127.0.0.2", "n3": "127.0.0.3"}
BALANCER = "127.0.0.10"
PATH = "/buckets/b/keys/k"


def dynamo(*words, **options):
    result = CliRunner().invoke(main, [*map(str, words)], catch_exceptions=False, **options)
    assert result.exit_code == 0, result.output


def wait_until(condition):
    deadline_s = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline_s:
        with suppress(OSError, AssertionError):
            if condition():
                return
        time.sleep(0.1)
    assert condition()


class Deployment:
    def __init__(self, home):
        self.home = home
        self.port = free_base_port(4)
        ports = [
            f"--{name}-port={self.port + offset}"
            for offset, name in enumerate(("http", "redis", "rpc", "link"))
        ]
        options = ["--balancer", BALANCER, "--partitions=64", "--route-by-key"]
        dynamo("prepare", home, *NODES.values(), *options, *ports)
        self.app = (home / "logins/app.login").read_text().strip()
        self.haproxy = (home / "haproxy/haproxy.login").read_text().strip()
        self._tls = ssl.create_default_context(cafile=home / "ca.pem")

    def node_command(self, node):
        config = self.home / node / "node.toml"
        config.write_text(config.read_text().replace("/var/lib/dynamo", f"{self.home}-{node}"))
        return [sys.executable, "-m", "dynamo", "serve", "--config", config]

    def haproxy_command(self):
        config = self.home / "haproxy/haproxy.cfg"
        text = re.sub(r" +(user|group) haproxy", "", config.read_text())
        text = re.sub(r"/etc/haproxy/dynamo|/run(?=/)", "haproxy", text)
        text = text.replace("bind :", f"bind {BALANCER}:")
        text = text.replace("global\n", "global\n    maxconn 200\n    nbthread 2\n")
        text = text.replace("defaults\n", "defaults\n    timeout check 30s\n")
        text = text.replace(
            "\nbackend http\n", "\nbackend http\n http-response set-header Via %s\n"
        )
        config.write_text(text)
        return [
            shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin"),
            "-db",
            "-f",
            config,
        ]

    def administer(self, *words, **options):
        dynamo(*words, "--config", self.home / "n1/node.toml", **options)

    def add_user(self, login, grants=None):
        user, _, password = login.partition(":")
        self.administer("user", "add", user, "--choose", input=f"{password}\n")
        if grants:
            self.administer("grant", grants, "on", "any", "to", user)

    def request(
        self, login, path=PATH, method="GET", *, host=BALANCER, scheme="Basic ", announced_bytes=0
    ):
        headers = {"Content-Type": "text/plain"}
        if announced_bytes:
            headers["Content-Length"] = str(announced_bytes)
        if login:
            headers["Authorization"] = scheme + base64.b64encode(login.encode()).decode()
        connection = http.client.HTTPSConnection(host, self.port, timeout=30, context=self._tls)
        with closing(connection):
            connection.request(method, path, b"v" if method == "PUT" else None, headers)
            response = connection.getresponse()
            response.body = response.read()
        return response

    def reaches_first_primary(self, path):
        written = self.request(self.app, path, "PUT")
        assert written.status == 204, written.body
        preflist = json.loads(self.request(self.app, f"{path}/preflist").body)["preflist"]
        return written.headers["Via"] == preflist[0]["node"]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    deployment = Deployment(tmp_path_factory.mktemp("by-key") / "shop")
    with ExitStack() as stack:

        def start(command):
            process = stack.enter_context(subprocess.Popen(command, cwd=deployment.home))
            stack.callback(process.kill)

        for node in NODES:
            start(deployment.node_command(node))
        wait_until(lambda: deployment.request(None, "/ready", host=NODES["n1"]).status == 200)
        deployment.administer("status", "--wait-s", 60)
        deployment.add_user(deployment.haproxy)
        deployment.add_user(deployment.app, "riak_kv.get,riak_kv.put,riak_kv.get_preflist")
        start(deployment.haproxy_command())
        wait_until(lambda: all(deployment.reaches_first_primary(PATH) for _ in range(10)))
        yield deployment


def test_writes_reach_their_first_primary(shop):
    rng = random.Random(0)
    for number in range(sized(30, thorough=1000)):
        lengths = (rng.randint(1, 40), rng.randint(1, 40)) if number % 20 else (400, 8192)
        bucket, key = (quote(rng.randbytes(length), safe="") for length in lengths)
        assert shop.reaches_first_primary(f"/buckets/{bucket}/keys/{key}")


def test_balancer_login_reads_only_the_placement(shop):
    assert shop.request(shop.haproxy, "/admin/placement").status == 200
    assert shop.request(shop.haproxy, method="PUT").status == 403
    for path in (PATH, "/buckets/b/keys?keys=true", "/stats", "/admin/users"):
        assert shop.request(shop.haproxy, path).status == 403


def test_request_does_not_inherit_the_login_of_a_shared_connection(shop):
    for path in [PATH, "/admin/placement"] * 5:
        assert shop.request(shop.app, path).status == 200
        assert shop.request(None, path).status == 401


def test_wrong_passwords_do_not_lock_out_other_clients(shop):
    shop.add_user("ann:a password that she chose", "riak_kv.get")
    for user in ("app", "unknown"):
        attempts = [shop.request(f"{user}:wrong{number}") for number in range(2 * ATTEMPTS_MAX)]
        assert {attempt.status for attempt in attempts} == {401, 429}
    assert shop.request("ann:a password that she chose").status == 200
    assert shop.request(shop.app).status == 200


def test_local_admin_is_rejected_through_a_balancer_on_the_same_machine(shop):
    (login_file,) = shop.home.with_name("shop-n1").glob("*admin*")
    login = login_file.read_text().strip()
    assert shop.request(login, "/admin/users", host=NODES["n1"]).status == 200
    for scheme in ("Basic ", "basic  "):
        statuses = {shop.request(login, "/admin/users", scheme=scheme).status for _ in range(6)}
        assert statuses == {401}


async def test_watch_works_through_tls_with_a_login(shop):
    url = f"https://{BALANCER}:{shop.port}/buckets/b/watch?key=watched"
    login = {"Authorization": f"Basic {base64.b64encode(shop.app.encode()).decode()}"}
    tls = ssl.create_default_context(cafile=shop.home / "ca.pem")
    async with watching(url, login, ssl=tls) as stream:
        assert len(await stream.initial()) == 1
        assert shop.request(shop.app, "/buckets/b/keys/watched", "PUT").status == 204
        assert values_of(await stream.next()) == ["v"]


def test_balancer_does_not_offer_http2(shop):
    tls = ssl.create_default_context(cafile=shop.home / "ca.pem")
    tls.set_alpn_protocols(["h2", "http/1.1"])
    with closing(http.client.HTTPSConnection(BALANCER, shop.port, timeout=30, context=tls)) as link:
        link.connect()
        assert link.sock.selected_alpn_protocol() == "http/1.1"


def test_rejected_upload_does_not_affect_the_next_request(shop):
    for _ in range(10):
        assert shop.request(shop.app, f"{PATH}?w=9", "PUT", announced_bytes=10**6).status == 400
        assert shop.request(shop.app, method="PUT").status == 204


def test_balancer_does_not_forward_plain_http(shop):
    with closing(http.client.HTTPConnection(BALANCER, shop.port, timeout=30)) as connection:
        connection.request("GET", "/ping")
        with pytest.raises((ConnectionError, http.client.BadStatusLine)):
            connection.getresponse()
