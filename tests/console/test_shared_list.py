"""The demo's shared list in Chromium, with one pane on each side of a network partition."""

import asyncio
import json
import re
from importlib.resources import files

import pytest
import pytest_asyncio
from playwright.async_api import expect

from chaos.demo.server import start_demo
from chaos.testing.control.verbs import run_verb
from tests.console.browser import WAIT_MS, Tab
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

MARKUP = "<img src=x onerror=console.error(1)>"
CONVERGENCE_S = 5

# Replaces the network, so that a test decides which events arrive.
FAKE_WATCHES = """
window.watches = [];
const realFetch = fetch;
window.fetch = async (url, options) => {
    if (!url.includes("/watch?")) return realFetch(url, options);
    const watch = { isClosed: false };
    watches.push(watch);
    return new Response(new ReadableStream({
        start(stream) { watch.stream = stream; },
        cancel() { watch.isClosed = true; },
    }));
};"""


class Pane:
    """One user's list."""

    def __init__(self, root):
        self.root = root
        self.status = root.get_by_role("status")
        self.texts = root.locator("li bdi")
        self.ticked = root.locator("li :checked + bdi")
        self.conflicts = root.locator("li:has-text('Conflict') bdi")

    def row(self, text):
        return self.root.get_by_role("listitem").filter(has=self.root.get_by_text(text, exact=True))

    async def add(self, text):
        await self.root.get_by_label("New item").fill(text)
        await self.root.get_by_role("button", name="Add").click()
        await expect(self.row(text)).to_be_visible()

    async def tick(self, text):
        await self.row(text).get_by_role("checkbox").click()
        await expect(self.row(text).get_by_role("checkbox")).to_be_checked()

    async def delete(self, text):
        await self.row(text).get_by_role("button", name="Delete").click()
        await expect(self.row(text)).to_have_count(0)


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def demo(tmp_path_factory):
    data = tmp_path_factory.mktemp("demo") / "data"
    async with start_demo(data, nodes=5, base_port=free_base_port(12)) as demo:
        yield demo


@pytest_asyncio.fixture(loop_scope="session")
async def tab(browser, demo):
    """A context of its own, because some tests replace its clock."""
    async with await browser.browser.new_context() as context:
        tab = Tab(await context.new_page(), demo.url)
        yield tab
    assert [error for error in tab.errors if not any(part in error for part in tab.excused)] == []
    assert [sent.url for sent in tab.requests if not sent.url.startswith(f"{tab.url}/")] == []


@pytest_asyncio.fixture(loop_scope="session")
async def scripted(tab):
    """A pane whose events come from `emit`, and whose clock moves only on request."""
    await tab.page.clock.install(time=0)
    await tab.page.clock.pause_at(60)
    await tab.page.add_init_script(FAKE_WATCHES)
    await tab.page.goto(f"{tab.url}/list/n1")
    return Pane(tab.page)


async def emit(tab, *events):
    for event in events:
        send = "line => watches.at(-1).stream.enqueue(new TextEncoder().encode(line))"
        await tab.page.evaluate(send, json.dumps(event) + "\n")


async def disconnect(tab, pane):
    """End the watch's connection, and wait for the next one."""
    await tab.page.evaluate("watches.at(-1).stream.close()")
    await expect(pane.status).to_contain_text("Disconnected")
    await tab.page.clock.run_for(1000)


def state(key, *ticks):
    values = [{"value": json.dumps({"text": key, "done": done})} for done in ticks]
    return {"key": key, "values": values, "context": f"context+{key}"}


async def test_panes_diverge_during_a_partition_and_converge_after_it(tab, demo):
    # Keys are random, so these items vary how many primaries each side has.
    spare = [f"spare {number}" for number in range(6)]
    await tab.page.goto(f"{tab.url}/list")
    left, right = (Pane(tab.page.frame_locator(f"iframe[title$={node}]")) for node in ("n1", "n5"))
    for text in ("jam", "rice", "salt", "oil", *spare):
        await left.add(text)
    await expect(right.texts).to_have_text(["jam", "rice", "salt", "oil", *spare])

    await tab.click("Split")
    await expect(left.status).to_contain_text("Cut off from n3, n4, n5")
    await expect(right.status).to_contain_text("Cut off from n1, n2")
    await left.add("milk")
    await right.add(MARKUP)
    await left.tick("milk")
    await left.tick("jam")
    await right.tick("jam")
    await left.tick("rice")
    await right.delete("rice")
    await left.delete("salt")
    await right.tick("salt")
    await right.delete("oil")
    for text in spare:
        await left.delete(text)
    await expect(left.texts).to_have_text(["jam", "rice", "oil", "milk"])
    await expect(right.texts).to_have_text(["jam", "salt", *spare, MARKUP])

    await tab.click("Heal")
    async with asyncio.timeout(CONVERGENCE_S):
        for pane in (left, right):
            await expect(pane.texts).to_have_text(["jam", "rice", "salt", "milk", MARKUP])
            await expect(pane.ticked).to_have_text(["jam", "rice", "salt", "milk"])
            await expect(pane.conflicts).to_have_text(["rice", "salt"])
    await tab.shows("The shared list marks its own conflicts. No other keys are", "#result")

    await left.row("rice").get_by_role("button", name="Keep").click()
    await right.delete("salt")
    for pane in (left, right):
        await expect(pane.texts).to_have_text(["jam", "rice", "milk", MARKUP])
        await expect(pane.conflicts).to_have_count(0)
        await expect(pane.status).to_have_text("Connected.")
        await expect(pane.root.get_by_role("alert")).to_be_empty()


async def test_pane_catches_up_after_its_node_restarts(tab, demo):
    tab.excused = ["503", "404"]  # the client confirms the deletion with a read
    pane = Pane(tab.page)
    await tab.page.goto(f"{tab.url}/list/n2")
    async with demo.cluster.client("n1") as client:
        bucket = client.bucket("shared-list")
        await bucket.put("a/{b} %é", b"figs", content_type="text/plain")
        await pane.tick("figs")
        await run_verb(demo.cluster, ["kill", "n2"])
        await expect(pane.status).to_contain_text("Disconnected")
        await pane.row("figs").get_by_role("button", name="Delete").click()
        await tab.shows("n2 did not respond", "[role=alert]")
        await bucket.delete("a/{b} %é")
    await run_verb(demo.cluster, ["start"])
    await expect(pane.status).to_have_text("Connected.")
    await expect(pane.row("figs")).to_have_count(0)


async def test_pane_of_a_paused_node_is_disconnected(tab, demo):
    pane = Pane(tab.page)
    await tab.page.clock.install(time=0)
    await tab.page.clock.pause_at(60)  # so that the client's own silence timer cannot notice
    await tab.page.goto(f"{tab.url}/list/n2")
    await expect(pane.status).to_have_text("Connected.")
    await run_verb(demo.cluster, ["pause", "n2"])
    try:
        await expect(pane.status).to_contain_text("Disconnected")
    finally:
        await run_verb(demo.cluster, ["start"])


async def test_write_is_shown_until_its_response_arrives(tab, scripted):
    held = asyncio.Queue()
    await tab.page.route("**/keys/*timeout=*", held.put_nowait, times=1)
    await tab.page.get_by_label("New item").fill("tea")
    await tab.click("Add")
    await tab.shows("Saving the change to “tea”", "#pending")
    tab.excused = ["400"]
    await (await asyncio.wait_for(held.get(), WAIT_MS / 1000)).fulfill(status=400)
    await expect(tab.page.locator("#pending")).to_be_empty()


async def test_pane_of_a_stopped_node_names_the_remedy(tab, demo):
    tab.excused = ["503"]
    await run_verb(demo.cluster, ["kill", "n2"])
    try:
        await tab.page.goto(f"{tab.url}/list/n2")
        await expect(Pane(tab.page).status).to_contain_text("dynamo demo start n2")
    finally:
        await run_verb(demo.cluster, ["start"])


async def test_double_click_deletes_one_item(tab):
    pane = Pane(tab.page)
    await tab.page.goto(f"{tab.url}/list/n1")
    for text in ("first", "second", "third"):
        await pane.add(text)
    await pane.delete("first")  # the next row moves under the pointer
    await tab.page.mouse.down(click_count=2)
    await tab.page.mouse.up(click_count=2)
    await pane.delete("third")
    assert len([sent for sent in tab.requests if "/delete" in sent.url]) == 2
    await expect(pane.row("second")).to_be_visible()


async def test_both_panes_accept_changes_in_a_split_of_three_nodes(browser, tmp_path):
    async with (
        start_demo(tmp_path / "data", nodes=3, base_port=free_base_port(12)) as demo,
        await browser.browser.new_context() as context,
    ):
        tab = Tab(await context.new_page(), demo.url)
        await tab.page.goto(f"{tab.url}/list")
        left, right = (Pane(tab.page.frame_locator(f"iframe[title$={n}]")) for n in ("n1", "n3"))
        for text in ("jam", "oil"):
            await left.add(text)
        await expect(right.texts).to_have_text(["jam", "oil"])

        await tab.click("Split")
        await expect(left.status).to_contain_text("Cut off from n2, n3")
        await left.add("milk")
        await left.tick("jam")
        await left.delete("oil")
        await right.add("tea")

        await tab.click("Heal")
        for pane in (left, right):
            await expect(pane.texts).to_have_text(["jam", "milk", "tea"])
            await expect(pane.ticked).to_have_text(["jam"])
            await expect(pane.status).to_have_text("Connected.")
        assert tab.errors == []


async def test_reconnect_drops_missing_keys_only_after_a_complete_sync(tab, scripted):
    await emit(tab, *(state(key, False) for key in "cab"), {"synced": True})
    await tab.can("/keys/b/versions?pr=1", state("b"))
    await disconnect(tab, scripted)
    unreadable = {"key": "c", "code": "quorum", "error": "no quorum"}
    await emit(tab, state("a", False), unreadable, {"synced": True, "partial": True})
    await expect(scripted.texts).to_have_text(["a", "b", "c"])
    await expect(scripted.status).to_contain_text("incomplete")
    await emit(tab, {"synced": True})
    await expect(scripted.texts).to_have_text(["a", "c"])
    await expect(scripted.row("c")).to_contain_text("no quorum")


async def test_item_that_stand_ins_lack_stays_until_the_watch_can_tell(tab, scripted):
    await emit(tab, state("a", False), state("b", False), {"synced": True})
    await disconnect(tab, scripted)
    unknown = {"key": "a", "values": [], "context": "x", "clock": {}, "primaries": 0}
    deleted = state("b") | {"clock": {"n1": 2}, "primaries": 0}
    await emit(tab, {"unreachable": ["n3"]}, unknown, deleted, {"synced": True})
    await expect(scripted.texts).to_have_text(["a"])
    await emit(tab, {"unreachable": []})
    await expect(scripted.status).to_contain_text("incomplete")
    await emit(tab, {"key": "a", "values": [], "context": "x", "clock": {}})
    await expect(scripted.texts).to_have_count(0)
    await expect(scripted.status).to_have_text("Connected.")
    assert await tab.page.evaluate("watches.length") == 2


async def test_silent_watch_is_replaced_after_20_seconds(tab, scripted):
    closed = "watches.map(watch => watch.isClosed)"
    await tab.page.clock.run_for(19_000)
    await emit(tab, {"unreachable": []})
    await tab.page.clock.run_for(19_000)
    assert await tab.page.evaluate(closed) == [False]
    await tab.page.clock.run_for(2500)
    assert await tab.page.evaluate(closed) == [True, False]


async def test_differing_siblings_and_foreign_values_are_shown(tab, scripted):
    foreign = {"key": "b", "values": [{"value": "null"}, {"value": "plain"}], "context": "x"}
    await emit(tab, state("a", False, True), foreign)
    await expect(scripted.conflicts).to_have_text(["a", "null / plain"])
    await expect(scripted.ticked).to_have_text(["a"])


async def test_failed_write_is_reported_and_keeps_the_text(tab, scripted):
    tab.excused = ["503"]
    await tab.can("/keys/*timeout=*", {"error": "no quorum"}, status=503)
    await emit(tab, state("jam", False))
    await scripted.row("jam").get_by_role("checkbox").click()
    await tab.shows(re.compile(r"jam.*no quorum"), "[role=alert]")
    await expect(scripted.ticked).to_have_count(0)
    await tab.page.get_by_label("New item").fill("tea")
    await tab.click("Add")
    await tab.shows("tea", "[role=alert]")
    await expect(tab.page.get_by_label("New item")).to_have_value("tea")


async def test_item_of_only_spaces_is_refused(tab, scripted):
    await tab.page.get_by_label("New item").fill("   ")
    await tab.click("Add")
    await expect(tab.page.locator("form input:invalid")).to_have_value("   ")
    assert [sent.url for sent in tab.requests if sent.method == "POST"] == []


async def test_list_routes_keep_the_protections_of_the_demo(tab):
    request = tab.page.request
    bucket = f"{tab.url}/list/n1/buckets/shared-list"
    cross_site = {"Sec-Fetch-Site": "cross-site"}
    for path, ancestors in (("/", "none"), ("/list", "none"), ("/list/n1", "self")):
        policy = (await request.get(tab.url + path)).headers["content-security-policy"]
        assert f"frame-ancestors '{ancestors}'" in policy
        assert "connect-src 'self';" in policy
    assert (await request.get(f"{bucket}/watch?prefix=", headers=cross_site)).status == 403
    assert (await request.post(f"{bucket}/keys/k/versions", headers=cross_site)).status == 403
    assert (await request.post(f"{tab.url}/list/n1/buckets/carts/keys/k/versions")).status == 404
    assert (await request.get(f"{tab.url}/list/n99")).status == 400
    assert (await request.get(f"{bucket}/watch")).status == 400


async def test_example_has_at_most_150_lines():
    example = files("chaos.demo.shared_list") / "static" / "list.html"
    assert len(example.read_text("utf-8").splitlines()) <= 150
