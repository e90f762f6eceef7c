"""A Django site keeps its users logged in while a node is killed.

    python -m tests.conformance.redis.django_failover

Needs `django` and `django-redis`. The settings are those of `docs/redis/django.md`, changed for
an open cluster as its last paragraph says.
"""

import asyncio
import re
import tempfile
import time
from collections import Counter
from pathlib import Path

import django
from django.conf import settings
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from tests.benchmarks.figures import tell
from tests.conformance.redis.failover import HOST, three_nodes

ROOT = Path(__file__).parents[3]
MANUAL = (ROOT / "docs" / "redis/django.md").read_text()
THREADS, USERS_EACH, BROWSING_S = 6, 10, 12.0


def log_in(request):
    request.session["user"] = request.GET["user"]
    return HttpResponse()


urlpatterns = [
    path("login", log_in),
    path("who", lambda request: HttpResponse(request.session.get("user", ""))),
]


def set_up_django(ports):
    lines, given = re.search(r"```python\n(from pathlib.*?)```", MANUAL, re.DOTALL)[1], {}
    lines = re.sub(r"user, password = .*\ntls_login = .*", "tls_login = {}", lines)
    lines = lines.replace('"ssl": True, ', "").replace("SSLConnection", "Connection")
    lines = lines.replace("//shop/", "//dynamo/")
    exec(lines, given)
    given["CACHES"]["default"]["OPTIONS"]["SENTINELS"] = [(HOST, port) for port in ports]
    settings.configure(
        SECRET_KEY="unused",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_SAVE_EVERY_REQUEST=True,
        **{name: value for name, value in given.items() if name.isupper()},
    )
    django.setup()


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


async def kill_under_load(node):
    names = [[f"user{one}.{other}" for other in range(USERS_EACH)] for one in range(THREADS)]
    groups = await asyncio.gather(*(asyncio.to_thread(logged_in, some) for some in names))
    browsing = asyncio.gather(*(asyncio.to_thread(browse, group) for group in groups))
    await asyncio.sleep(BROWSING_S / 3)
    await node.kill()
    return sum(await browsing, Counter())


async def main():
    with tempfile.TemporaryDirectory() as name:
        async with three_nodes(Path(name)) as nodes:
            set_up_django(nodes.ports.values())
            pages = await kill_under_load(nodes.cluster.nodes[await nodes.master()])
    tell(f"pages: {dict(pages)}")
    raise SystemExit(list(pages) != ["logged in"])


if __name__ == "__main__":
    asyncio.run(main())
