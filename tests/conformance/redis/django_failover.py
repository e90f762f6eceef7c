"""A Django site behind HAProxy keeps its users logged in while a node is killed.

    python -m tests.conformance.redis.django_failover

Needs `haproxy`, `django` and `redis`. The settings are those of `config/` and `docs/redis.md`.
"""

import asyncio
import re
import tempfile
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path

import django
from django.conf import settings
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from chaos.host.ports import free_base_port, free_ports, is_free
from dynamo.local.cluster import LocalCluster
from tests.benchmarks.figures import tell
from tests.cluster.harness import eventually

ROOT = Path(__file__).parents[3]
MANUAL = (ROOT / "docs" / "redis.md").read_text()
THREADS, USERS_EACH, BROWSING_S = 6, 10, 12.0


def log_in(request):
    request.session["user"] = request.GET["user"]
    return HttpResponse()


urlpatterns = [
    path("login", log_in),
    path("who", lambda request: HttpResponse(request.session.get("user", ""))),
]


def block(beginning):
    return re.search(rf"\n({beginning}.*?)```", MANUAL, re.DOTALL)[1]


def set_up_django(port):
    given = {}
    exec(block("from redis").replace("store:6379", f"127.0.0.1:{port}"), given)
    settings.configure(
        SECRET_KEY="unused",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_SAVE_EVERY_REQUEST=True,
        **{name: value for name, value in given.items() if name.isupper()},
    )
    django.setup()


def haproxy_settings(directory, port, cluster):
    text = (ROOT / "config" / "haproxy.cfg").read_text()
    text = re.sub(r"^(global|listen http)\n(    .*\n)+", "", text, flags=re.MULTILINE)
    text = text.replace("bind :6379", f"bind 127.0.0.1:{port}")
    for number, node in enumerate(cluster.nodes.values(), 1):
        here = f"127.0.0.1:{node.config.redis_port} port {node.config.http_port}"
        text = re.sub(rf"10\.0\.0\.{number}:\d+", here, text)
    (directory / "haproxy.cfg").write_text(text)
    return directory / "haproxy.cfg"


def logged_in(names):
    browsers = {name: Client(raise_request_exception=False) for name in names}
    for name, browser in browsers.items():
        assert browser.get("/login", {"user": name}).status_code == 200
    return browsers


def browse(browsers):
    pages, until_s = Counter(), time.monotonic() + BROWSING_S
    while time.monotonic() < until_s:
        for name, browser in browsers.items():
            page = browser.get("/who")
            shown = "logged in" if page.content == name.encode() else "logged out"
            pages[shown if page.status_code == 200 else f"status {page.status_code}"] += 1
    return pages


async def kill_under_load(cluster):
    names = [[f"user{one}.{other}" for other in range(USERS_EACH)] for one in range(THREADS)]
    groups = await asyncio.gather(*(asyncio.to_thread(logged_in, some) for some in names))
    browsing = asyncio.gather(*(asyncio.to_thread(browse, group) for group in groups))
    await asyncio.sleep(BROWSING_S / 3)
    await cluster.nodes["n1"].kill()
    return sum(await browsing, Counter())


async def main():
    port, *ports = free_ports(4)
    set_up_django(port)
    with tempfile.TemporaryDirectory() as name:
        async with LocalCluster(
            Path(name, "nodes"),
            nodes=3,
            base_port=free_base_port(3),
            adjust=lambda config: replace(config, redis_port=ports.pop()),
        ) as cluster:
            file = haproxy_settings(Path(name), port, cluster)
            proxy = await asyncio.create_subprocess_exec("haproxy", "-f", file)
            try:
                await eventually(lambda: not is_free(port), within_s=10, what="HAProxy listens")
                pages = await kill_under_load(cluster)
            finally:
                proxy.terminate()
                await proxy.wait()
    tell(f"pages: {dict(pages)}")
    raise SystemExit(list(pages) != ["logged in"])


if __name__ == "__main__":
    asyncio.run(main())
