"""The JavaScript module in Chromium, in a page of another origin that is not a secure context."""

import asyncio
import sys
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from playwright.async_api import expect

from chaos.clusters.control import ClusterControl
from chaos.testing.control.verbs import run_verb
from dynamo import Client
from tests.console.browser import WAIT_MS, chromium

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

GRANTS = ["riak_kv.get", "riak_kv.put", "riak_kv.delete", "riak_kv.index", "riak_kv.list_keys"]
PASSWORD = "pässwörd: 鍵 of sufficient length"
HIDE = """() => {
    Object.defineProperty(document, "hidden", { value: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""


class Site(NamedTuple):
    origin: str
    cluster: ClusterControl
    admin: Client
    browser: object


async def chat_page(_request):
    return web.FileResponse(Path(__file__).with_name("chat.html"))


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("chat")
    settings, login = directory / "settings.toml", directory / "admin.login"
    async with RawTestServer(chat_page) as server:
        origin = f"http://chat.test:{server.port}"
        settings.write_text(f'[node]\nhttp_origins = ["{origin}"]\n')
        async with (
            ClusterControl(directory / "data", nodes=5, settings_file=settings) as cluster,
            chromium("--host-resolver-rules=MAP chat.test 127.0.0.1") as browser,
        ):
            command = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "dynamo", "user", "add", "admin", "--admin"),
                *("--save", login, "--config", directory / "data/n1/node.toml"),
            )
            assert await command.wait() == 0
            async with Client(cluster.url("n1"), login_file=login) as admin:
                for user in ("ann", "bob"):
                    await admin.users.add(user, password=PASSWORD, permissions=GRANTS)
                yield Site(origin, cluster, admin, browser)


@pytest_asyncio.fixture(loop_scope="session")
async def open_tab(site):
    """Opens tabs that share their connections, as those of one browser profile do."""
    errors = []

    async def open_tab(room, *nodes, user="ann", password=PASSWORD):
        urls = ",".join(site.cluster.url(node) if node[0] == "n" else node for node in nodes)
        page = await context.new_page()
        page.on("pageerror", lambda error: errors.append(error.stack))
        query = urlencode({"room": room, "nodes": urls, "user": user, "password": password})
        await page.goto(f"{site.origin}/?{query}")
        await page.wait_for_function("window.watchStatus?.isSynced || document.title")
        return page

    async with await site.browser.new_context() as context:
        context.set_default_timeout(WAIT_MS)
        yield open_tab
    assert errors == []


async def shows(page, *texts):
    await expect(page.locator("li")).to_have_text(list(texts))


async def write(page, text, key=None):
    return await page.evaluate("([text, key]) => write(text, key ?? undefined)", [text, key])


async def test_eight_visible_tabs_leave_connections_for_requests(open_tab):
    tabs = [await open_tab(f"room{number}", "n1") for number in range(8)]
    for tab in tabs:
        assert await tab.evaluate("!isSecureContext && !document.hidden && !document.title")
    keys = [await write(tab, f"hello {number}") for number, tab in enumerate(tabs)]
    for number, tab in enumerate(tabs):
        await shows(tab, f"hello {number}")
    await tabs[0].evaluate("key => messages.delete(key)", keys[-1])
    await shows(tabs[-1])
    assert await tabs[-1].evaluate("watchStatus.isSynced")

    # The last tab stops taking turns once the others are closed or hidden.
    for tab in tabs[3:-1]:
        await tab.close()
    await tabs[0].evaluate(HIDE)
    requests = []
    tabs[-1].on("request", lambda request: requests.append(request))
    async with asyncio.timeout(30):
        while True:
            requests.clear()
            await asyncio.sleep(3)
            if not requests:
                break
    later = [await write(tabs[-1], text) for text in "abc"]
    await shows(tabs[-1], *"abc")
    assert await tabs[-1].evaluate("page()") == [later[2], later[1]]
    assert await tabs[-1].evaluate("end => page(end)", later[1]) == [later[1], later[0]]


async def test_partition_loses_no_edit(site, open_tab):
    left = [await open_tab("split", "n1") for _ in range(4)][-1]  # this one takes turns
    right = await open_tab("split", "n5", user="bob")
    keys = [await write(left, str(number)) for number in range(8)]
    await shows(right, *map(str, range(8)))
    await run_verb(site.cluster, ["split", "n1,n2", "n3,n4,n5"])
    await left.wait_for_function("watchStatus.unreachable.length === 3")
    await right.wait_for_function("watchStatus.unreachable.length === 2")
    for key in keys:
        await write(left, "left", key)
        await write(right, "right", key)
    await write(left, "new")
    await expect(left.locator("li")).to_contain_text(["left"] * 8 + ["new"])
    await run_verb(site.cluster, ["heal"])
    for tab in (left, right):
        await shows(tab, *(f"{number} > left > right" for number in range(8)), "new")


async def test_writes_and_watches_leave_a_dead_node(site, open_tab):
    tab = await open_tab("failover", "n2", "n3")
    await write(tab, "before")
    await run_verb(site.cluster, ["kill", "n2"])
    await write(tab, "after")
    late = await open_tab("failover", "n2", "n3")
    await late.evaluate("messages.put('failover/z', { 1: 'put' })")
    await shows(tab, "before", "after", "put")
    await run_verb(site.cluster, ["start"])


async def test_rejected_login_ends_only_its_own_watch(site, open_tab):
    ann, bob = [await open_tab("logins", "n1", user=user) for user in ("ann", "bob")]
    intruder = await open_tab("logins", "n1", password="wröng")
    await expect(intruder).to_have_title("401 unauthenticated")
    await site.admin.users.revoke("bob", ["riak_kv.list_keys"])
    await expect(bob).to_have_title("403 permission-denied")
    await write(ann, "secret")
    await shows(ann, "secret")
    await shows(bob)
    await shows(intruder)
    await site.admin.users.grant("bob", ["riak_kv.list_keys"])


async def test_401_opens_no_login_dialog_on_the_origin_of_the_node(site, open_tab):
    page = await open_tab("dialog", "n1")
    await page.goto(f"{site.cluster.url('n1')}/ping")
    challenges = []
    session = await page.context.new_cdp_session(page)

    async def on_challenge(event):
        challenges.append(event["request"]["url"])
        answer = {
            "requestId": event["requestId"],
            "authChallengeResponse": {"response": "CancelAuth"},
        }
        await session.send("Fetch.continueWithAuth", answer)

    async def on_request(event):
        await session.send("Fetch.continueRequest", {"requestId": event["requestId"]})

    session.on("Fetch.authRequired", on_challenge)
    session.on("Fetch.requestPaused", on_request)
    await session.send("Fetch.enable", {"handleAuthRequests": True})
    status = await page.evaluate(
        """async () => {
            const { Client } = await import("/dynamo.js");
            const client = new Client(location.origin, { user: "ann", password: "wrong" });
            await fetch("/buckets/plain/keys/k", { headers: { Authorization: "Basic YTpi" } });
            return client.bucket("chat").get("k").catch((error) => error.status);
        }"""
    )
    assert status == 401
    assert [urlsplit(url).path for url in challenges] == ["/buckets/plain/keys/k"]


@pytest.mark.parametrize(
    "script",
    [
        """const clicks = client.bucket("clicks");
        await clicks.update("k", (count = 0) => count + 1);
        return (await clicks.get("k")).values;""",
        """const counter = client.bucket("counts").counter("n");
        await counter.get(); // a browser resends only on a connection that it has used before
        const error = await counter.increment().catch((error) => error);
        return error.definite === false ? [(await counter.get()).value] : String(error);""",
    ],
    ids=["update", "increment"],
)
async def test_write_that_the_browser_resends_is_applied_once(site, open_tab, script):
    await site.admin.bucket("counts").set_properties({"allow_mult": True})
    node = urlsplit(site.cluster.url("n1"))
    writes = []

    async def relay(reader, writer):
        """Closes the connection instead of delivering the response to the first write."""
        node_reader, node_writer = await asyncio.open_connection(node.hostname, node.port)
        is_doomed = False

        async def send_requests():
            nonlocal is_doomed
            while data := await reader.read(2**16):
                if data.startswith(b"POST"):
                    writes.append(data)
                    is_doomed = len(writes) == 1
                node_writer.write(data)
            node_writer.close()

        sending = asyncio.create_task(send_requests())
        while (data := await node_reader.read(2**16)) and not is_doomed:
            writer.write(data)
        sending.cancel()
        writer.close()
        node_writer.close()

    proxy = await asyncio.start_server(relay, "127.0.0.1", 0)
    tab = await open_tab("resend", f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
    values = await tab.evaluate(f"async () => {{ {script} }}")
    await tab.close()
    proxy.close()
    assert (len(writes), values) == (2, [1])
