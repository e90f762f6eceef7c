"""Runs nginx and HAProxy with the shipped configuration files, in front of local ports."""

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo import Client, DynamoError
from dynamo.commands.samples import read_sample
from tests.support.processes import START_S_MAX, eventually, free_base_port

MANUAL = Path(__file__).parents[2] / "docs/operate/deployment.md"

_PATIENT_CHECKS = "    timeout check 30s\n"
"""A busy machine must not fail the health checks."""

_NGINX_DEFAULTS = """
upstream dynamo {
    server 10.0.0.1:8098 fail_timeout=1s;
    server 10.0.0.2:8098 fail_timeout=1s;
    server 10.0.0.3:8098 fail_timeout=1s;
}
server {
    listen 8080;
    location / { proxy_pass http://dynamo; proxy_set_header Host $http_host; }
}
"""


def _nginx(text, home, port):
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path temp;" for kind in kinds)
    text = text.replace("listen 8080", f"listen 127.0.0.1:{port}")
    main = "daemon off; master_process off; pid pid; events {}"
    text = f"{main} http {{ access_log off; {paths}\n{text} }}"
    return text, ("nginx", "-p", home, "-e", "stderr", "-c")


def _local_haproxy(sample, port, connections_max):
    text = re.sub(r" +(user|group) haproxy| port 8098", "", read_sample(sample))
    text = re.sub(r"(?m)^(frontend redis-in|backend redis)\n.*?\n\n", "", text, flags=re.DOTALL)
    text = text.replace("bind :8098", f"bind 127.0.0.1:{port}")
    text = text.replace("global\n", f"global\n    maxconn {connections_max}\n    nbthread 1\n")
    return text.replace("defaults\n", f"defaults\n{_PATIENT_CHECKS}")


def with_shipped_timeouts(text):
    """Restore the sample's health check timeouts, for tests of failure detection."""
    return text.replace(_PATIENT_CHECKS, "")


def _haproxy(_home, port, *, is_http):
    text = _local_haproxy("haproxy.cfg", port, 450)
    if is_http:
        tuning = "\n    ".join(re.findall(r"`(tune\.\S+ \d+)`", MANUAL.read_text()))
        text = text.replace("global\n", f"global\n    {tuning}\n")
        text = re.sub(r"(?m)^(frontend http-in|backend http)\n", r"\g<0>    mode http\n", text)
    return text, ("haproxy", "-db", "-f")


def _haproxy_by_key(home, port):
    (home / "route-by-key.lua").write_text(read_sample("route-by-key.lua"))
    text = _local_haproxy("haproxy-by-key.cfg", port, 4000)
    text = re.sub(r" ssl .*|setenv DYNAMO_PLACEMENT_LOGIN_FILE .*", "", text)
    text = re.sub(r"unix@\S+", f"abns@dynamo-placement-{port}", text)
    return text.replace("/etc/haproxy/dynamo", str(home)), ("haproxy", "-db", "-f")


PROXIES = {
    "nginx": partial(_nginx, read_sample("nginx.conf")),
    "haproxy-tcp": partial(_haproxy, is_http=False),
    "haproxy-http": partial(_haproxy, is_http=True),
    "haproxy-by-key": _haproxy_by_key,
    "nginx-defaults": partial(_nginx, _NGINX_DEFAULTS),
}
"""The last one is not recommended by the manual: it resends PUT and DELETE, and drops headers."""


async def _responds(url):
    try:
        async with Client([url]) as client:
            await client.stats()
    except DynamoError:
        return False
    return True


def with_servers(text, node_urls):
    """Replace a sample's servers. `node_urls` maps node IDs to URLs, or lists those of n1, n2..."""
    if not isinstance(node_urls, Mapping):
        node_urls = {f"n{number}": url for number, url in enumerate(node_urls, start=1)}

    def repeat_for_nodes(line):
        return "".join(
            line[0].replace("n1", node).replace("10.0.0.1:8098", url.removeprefix("http://"))
            for node, url in node_urls.items()
        )

    text = re.sub(r" +server .*10\.0\.0\.[23]:8098.*\n", "", text)
    return re.sub(r" +server .*10\.0\.0\.1:8098.*\n", repeat_for_nodes, text)


class ProxyProcess(NamedTuple):
    url: str
    port: int
    pid: int


@asynccontextmanager
async def running_proxy(name, home, node_urls):
    """Run one of `PROXIES` in front of the nodes (see `with_servers`), and yield its URL."""
    async with proxy_process(name, home, node_urls) as proxy:
        yield proxy.url


@asynccontextmanager
async def proxy_process(name, home, node_urls, edit=str):
    """Like `running_proxy`, but yield a `ProxyProcess`. `edit` can change the configuration."""
    port = free_base_port(1)
    text, (program, *options) = PROXIES[name](home, port)
    (config := home / f"{name}.conf").write_text(edit(with_servers(text, node_urls)))
    path = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")
    assert path, f"{program} is not installed: apt-get install {program}"
    process = await asyncio.create_subprocess_exec(path, *options, config, stdin=subprocess.DEVNULL)
    try:
        url = f"http://127.0.0.1:{port}"
        await eventually(partial(_responds, url), within_s=START_S_MAX, what=f"{name} responds")
        yield ProxyProcess(url, port, process.pid)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
