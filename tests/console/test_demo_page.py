"""The demo's page in Chromium, on one demo of five nodes. Each test leaves it healthy."""

import asyncio
import os
import re
import signal
from collections import Counter
from functools import partial
from unittest.mock import AsyncMock

import pytest
import pytest_asyncio
from axe_playwright_python.async_playwright import Axe
from playwright.async_api import expect

from chaos.checkers.predictions.availability import (
    READ,
    RequestTarget,
    predicted_answered_percent,
    reachability_with_cuts,
)
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.clusters.local.waiting import wait_until
from chaos.demo.page import load
from chaos.demo.page.clients import BUCKET, choose_keys
from chaos.demo.server import start_demo
from chaos.faults.fault import Fault
from chaos.faults.switches import MECHANISMS
from tests.console import demo_scenes
from tests.console.accessibility import CHECK, WCAG
from tests.console.demo_tab import FULL_HD, LAPTOP, PHONE, SMALL, DemoTab
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

SIDES = ["n1", "n2"], ["n3", "n4", "n5"]
OVERFLOWING = """all => all
    .filter(one => one.scrollHeight > one.clientHeight + 1 || one.scrollWidth > one.clientWidth + 1)
    .map(one => one.className || one.tagName)"""

LINES_OF_FIRST_WORD = """all => all.map(heading => {
    const word = new Range();
    word.setStart(heading.firstChild, 0);
    word.setEnd(heading.firstChild, heading.firstChild.data.indexOf(" "));
    return word.getClientRects().length;
})"""

COVERED_LABELS = """all => all.filter(text => {
    text.closest("svg").style.pointerEvents = "all";
    const { x, y, width, height } = text.getBoundingClientRect();
    const isCovered = [0.05, 0.5, 0.95].some(share =>
        document.elementFromPoint(x + share * width, y + height / 2) !== text);
    text.closest("svg").style.pointerEvents = "";
    return isCovered;
}).map(text => text.textContent)"""


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def demo(tmp_path_factory):
    data = tmp_path_factory.mktemp("demo") / "data"
    async with start_demo(data, nodes=5, base_port=free_base_port(12)) as demo:
        yield demo


@pytest_asyncio.fixture(loop_scope="session")
async def tab(page, demo):
    """Without load. Every test fails on an error in the page, and on a request to another host."""
    tab = DemoTab(page, demo.url)
    await post(tab, "load", n=3, r=2, w=2, paused=True)
    await tab.open()
    yield tab
    await tab.leave()
    if not all(demo.cluster.repairs.values()):
        await demo.cluster.switch_repairs(MECHANISMS, is_enabled=True)
    if demo.cluster.current_state().describe_faults():
        await demo.cluster.start()
        await demo.cluster.heal()
    assert [error for error in tab.errors if not any(part in error for part in tab.excused)] == []
    assert [sent.url for sent in tab.requests if not sent.url.startswith(f"{tab.url}/")] == []


async def post(tab, path, **body):
    return await tab.page.request.post(f"{tab.url}/page/{path}", data=body)


async def totals(tab, kind):
    state = await (await tab.page.request.get(f"{tab.url}/page/state")).json()
    return [Counter(side[kind]["total"]) for side in state["load"]["sides"]]


async def totals_after(tab, kind, requests):
    async with asyncio.timeout(120):
        while sum(found := await totals(tab, kind), Counter())["requests"] < requests:  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    return found


async def test_guided_tour_can_be_completed_twice(tab, demo):
    async def step(button, command, output=""):
        await tab.do(button)
        await tab.shows(command, ".terminal code")
        await tab.shows(output, ".terminal p")

    for _ in range(2):
        await step("Start the tour", "dynamo get carts ann", "Not found")
        await tab.shows("partition 56", ".place")
        await step("Add jam", "dynamo put carts ann jam --node n1")
        await tab.shows("Quorum met: W=2", ".diagram")
        await step("Split the network", "dynamo demo split n1,n2 n3,n4,n5")
        await step("Watch gossip", "--node n3", "Gossip now spreads it")
        await tab.shows("not yet", "tbody.side-0")
        await step("Add milk", "dynamo put carts ann 'jam, milk' --node n1")
        await step("Add tea", "dynamo put carts ann 'jam, tea' --node n3")
        await tab.shows(re.compile(r"milkn[12]\S*:\d"), "tbody.side-0")
        await tab.shows(re.compile(r"tean[345]\S*:\d"), "tbody.side-1")
        await expect(tab.page.locator("tbody.side-0")).not_to_contain_text("tea")
        await tab.shows("✉ for n", "table")
        await step("Read strictly", "--strict", "Rejected")
        await tab.shows("Quorum lost", ".diagram")
        await tab.click("Ring")
        await expect(tab.page.locator(".traveller .hints")).to_have_count(0)
        await asyncio.gather(
            tab.page.locator(".traveller .hints").first.wait_for(),
            step("Heal the network", "dynamo demo heal"),
        )
        await step("Read the cart", "--clocks", "2 siblings: jam, milk | jam, tea")
        await step("Merge the siblings", "carts ann 'jam, milk, tea' --node n1 --context")
        await expect(tab.page.locator(".sibling bdi")).to_have_text(["jam, milk, tea"] * 3)
        async with demo.cluster.client() as client:
            assert (await client.bucket("carts").get("ann")).value.body == b"jam, milk, tea"

        await step("Try a sign-up", "dynamo demo split")
        await step("Sign up twice", "Bob --node n3 --if-absent", "Stored")
        await tab.shows("Two winners", ".caption")
        await tab.shows("Ann", "tbody.side-0")
        await tab.shows("Bob", "tbody.side-1")
        await step("Sign up consistently", "--if-absent --type demo-consistent")
        await tab.shows(
            re.compile("Ann got the name. Bob.s request failed|majority. Bob got"), ".caption"
        )
        winner = re.search(r"(\w+) got", await tab.page.locator(".caption").inner_text())[1]
        await step("Heal and try again", "--type demo-consistent", "the key already exists")
        await expect(tab.page.locator(".sibling bdi")).to_have_text([winner] * 3)


DRAWN_STEPS = """diagram => {
    const lanes = [...diagram.querySelectorAll(".lane")].map(lane => {
        const { left, width } = lane.getBoundingClientRect();
        return { name: lane.dataset.lane, x: left + width / 2 };
    });
    const laneAt = x => lanes.find(lane => Math.abs(lane.x - x) < 3).name;
    const ends = shape => {
        const { left, right } = shape.getBoundingClientRect();
        if (shape.matches(".cross")) return [laneAt((left + right) / 2)];
        if (shape.matches(".loop.after")) return [left, left].map(laneAt);
        if (shape.matches(".loop.before")) return [right, right].map(laneAt);
        return (shape.matches(".rightward") ? [left, right] : [right, left]).map(laneAt);
    };
    return [...diagram.querySelectorAll(".step")].map(step => [
        step.querySelector("bdi").textContent,
        ...[...step.querySelectorAll(".arrow, .loop, .skipped .cross")].flatMap(ends),
    ]);
}"""


async def play(scene, tab, demo):
    """Return the scene's trace. On a busy machine, repeat a scene in which a node was too slow."""
    await post(tab, "watch", bucket="carts", key="ann")
    await tab.open()
    for _ in range(4):
        if "stragglers" not in (trace := await scene(tab, demo.cluster)):
            return trace
        await demo.cluster.heal()
    pytest.fail(f"every attempt had a straggler: {trace}")


async def drawn_steps(tab):
    """(label, *lanes) for each row. The lanes are those at which the row's shapes are drawn."""
    await tab.page.set_viewport_size(LAPTOP)
    steps = [tuple(step) for step in await tab.page.locator(".diagram").evaluate(DRAWN_STEPS)]
    assert await tab.page.locator(".transcript li").count() == len(steps)
    assert await tab.page.locator(".scroll").evaluate(
        "box => box.scrollHeight <= box.clientHeight + 1 && box.scrollWidth <= box.clientWidth + 1"
    )
    return steps


def assert_replies_match_trace(steps, phase, labels):
    """The replies and the quorum line appear in the order of their times in the trace."""
    events = [(one["ms"], (one["node"], phase["coordinator"])) for one in phase["replicas"]]
    expected = [lanes for _, lanes in sorted([*events, (phase["met_ms"], ())])]
    assert [step[1:] for step in steps if re.match(f"{labels}|Quorum met", step[0])] == expected


async def test_diagram_matches_the_trace_of_a_healthy_write(tab, demo):
    write = (await play(demo_scenes.healthy_write, tab, demo))["write"]
    steps, me = await drawn_steps(tab), write["coordinator"]
    assert [one["node"] for one in write["replicas"]] == ["n5", "n2", "n4"]
    assert steps[:2] == [("PUT", "client", "n1"), ("forward", write["forwarded_by"], me)]
    assert [step[1:] for step in steps[2:5]] == [(me, one["node"]) for one in write["replicas"]]
    assert_replies_match_trace(steps, write, "stored")
    assert steps[9:] == [("result", me, "n1"), ("Stored", "n1", "client")]


async def test_diagram_matches_the_trace_of_a_sloppy_write_in_a_partition(tab, demo):
    write = (await play(demo_scenes.sloppy_write, tab, demo))["write"]
    steps, [hint] = await drawn_steps(tab), write["hints"]
    [stand_in] = [one for one in write["replicas"] if "stands_in_for" in one]
    assert sorted(write["skipped"]) == ["n4", "n5"]
    assert steps[1:3] == [("forward", "n1", "n2"), ("unreachable", *write["skipped"])]
    assert (f"write, hint for {stand_in['stands_in_for']}", "n2", "n1") in steps
    assert (f"keep hint for {hint['stands_in_for']}", "n2", "n2") in steps
    assert_replies_match_trace(steps, write, "stored")
    assert {lane for step in steps if step != steps[2] for lane in step[1:]} == {
        "client",
        *SIDES[0],
    }


async def test_diagram_matches_the_trace_of_a_rejected_strict_read(tab, demo):
    read = (await play(demo_scenes.rejected_strict_read, tab, demo))["read"]
    assert (read["replicas"], "lost_ms" in read) == ([], True)
    assert await drawn_steps(tab) == [
        ("GET", "client", "n1"),
        ("unreachable", *read["skipped"]),
        (f"Quorum lost: too few replicas for R={read['needed']}",),
        ("Rejected: r requires 2 of the replicas, but 1 responded", "n1", "client"),
    ]
    await tab.click("As text")
    await expect(tab.page.locator(".diagram")).to_have_count(0)
    await tab.shows("n1 does not contact n5 and n4", ".transcript:not(.unseen)")


async def test_diagram_matches_the_trace_of_a_read_repair_and_meets_wcag(tab, demo):
    await tab.page.emulate_media(reduced_motion="reduce")
    read = (await play(demo_scenes.read_repair, tab, demo))["read"]
    steps = await drawn_steps(tab)
    assert [(one["node"], one["answer"]) for one in read["repairs"]] == [("n2", "stored")]
    assert_replies_match_trace(steps, read, "version")
    assert {("version A", "n5", "n3"), ("version B, stale", "n2", "n3")} <= {*steps}
    assert steps.index(("version B, stale", "n2", "n3")) < steps.index(("read repair", "n3", "n2"))
    assert steps[-2] == ("repaired", "n2", "n3")

    await tab.page.evaluate(Axe().axe_script)
    for scheme in ("light", "dark"):
        await tab.page.emulate_media(color_scheme=scheme)
        found = await tab.page.evaluate(CHECK, WCAG)
        assert found == {"violations": [], "has_contrast": True, "fits": True}
    await tab.page.emulate_media(reduced_motion="no-preference")
    await tab.click("Previous request")
    await tab.shows("PUT of carts/ann through n5", ".sequence h2")


async def test_page_works_after_a_click_on_a_link_on_another_site(tab, demo):
    other_site = demo.url.replace("127.0.0.1", "localhost") + "/readme"
    link = f'<a href="{demo.url}">demo</a>'
    await tab.page.route(
        other_site, lambda route: route.fulfill(content_type="text/html", body=link)
    )
    await tab.page.goto(other_site)
    tab.requests.clear()
    await tab.page.get_by_role("link").click()
    await tab.do("Get")
    await tab.shows("Quorum met", ".diagram")


async def test_link_is_cut_by_click_and_restored_by_keyboard(tab, demo):
    link = tab.link("n1", "n3")
    await link.click()
    await expect(link).not_to_be_checked()
    await expect(tab.row("n1").get_by_role("img", name="n3 suspected")).to_be_visible()
    await expect(tab.row("n2").get_by_role("img", name="n3 up")).to_be_visible()
    assert demo.cluster.current_state().cuts == [("n1", "n3"), ("n3", "n1")]

    await tab.page.get_by_role("button", name="Resume load").focus()
    for _ in range(5):
        await tab.page.keyboard.press("Tab")
    await tab.page.keyboard.press("Enter")
    await tab.shows("dynamo demo heal cut n1 n3", ".terminal")
    await expect(link).to_be_checked()
    await expect(link).to_be_focused()


@pytest.mark.costly(
    "unit/chaos/test_simulated.py", "test_modes_get_same_requests_and_match_predictions"
)
async def test_rejection_rates_match_predictions_during_partition(tab, demo, monkeypatch):
    monkeypatch.setattr(load, "REQUESTS_PER_S", 200)
    await tab.do("Resume load", "Split")
    await totals_after(tab, "strict", 1000)
    await tab.do("Pause load")
    strict, sloppy = await totals(tab, "strict"), await totals(tab, "sloppy")

    # The prediction is for the whole ring. The clients ask for a key of each partition in turn.
    async with demo.cluster.client() as client:
        placements = [
            KeyPlacement(bucket="", key=str(partition), primaries=tuple(nodes[:3]), stand_ins=())
            for partition, nodes in enumerate((await client.placement())["replicas"])
        ]
    mode, reaches = (
        ConsistencyMode(r=2, w=2, sloppy=False),
        reachability_with_cuts(demo.cluster.current_state().cuts),
    )
    for index, side in enumerate(SIDES):
        asked = {RequestTarget(("", one.key), node): 1 for one in placements for node in side}
        predicted = 100 - predicted_answered_percent(asked, placements, mode, READ, reaches)
        assert 5 < predicted < 95
        for kind in ("strict", "consistent"):
            figures = await tab.page.locator(f".side-{index} .{kind} b").all_inner_texts()
            shown = [int(figure.removesuffix("%")) for figure in figures]
            assert shown == [pytest.approx(predicted, abs=5)] * 2 + [0]
        assert (strict[index]["stale"], sloppy[index]["refused"]) == (0, 0)
        assert sloppy[index]["stale"] > sloppy[index]["reads"] / 2 > 100

    await tab.do("Heal")
    async with demo.cluster.client() as client:
        found = await client.bucket(BUCKET).get_many(choose_keys("sloppy"))
    assert 2 <= max(len(one.siblings) for one in found) <= 6


async def test_quorum_controls_apply_and_changing_n_requires_all_nodes(tab, demo):
    tab.excused.append("400")
    n, r, w = (tab.page.get_by_role("combobox", name=name, exact=True) for name in "NRW")
    for field in (n, r, w):
        await field.select_option("5")
        await tab.idle()

    async def is_resized(count):
        async with demo.cluster.client("n1") as client:
            table = await client.placement()
        return not table["moving"] and {*map(len, table["replicas"])} == {count}

    assert await wait_until(lambda: is_resized(5), within_s=60)
    await tab.do("Resume load", "kill n2")
    await expect(tab.row("n2")).to_contain_text("down")
    await expect(tab.page.locator(".consistent b")).to_have_text(["0%"] * 3)  # whatever R and W
    await expect(tab.page.locator(".strict b")).to_have_text(["100%", "100%", "–"])  # noqa: RUF001
    await n.select_option("3")
    await tab.shows("start all nodes first", ".terminal")
    await expect(n).to_have_value("5")
    for field in (r, w):
        await field.select_option("4")
    await expect(tab.page.locator(".strict b")).to_have_text(["0%"] * 3)
    await tab.do("start n2")
    await n.select_option("3")
    await expect(r).to_have_value("3")
    assert await wait_until(lambda: is_resized(3), within_s=60)


async def test_ring_and_diagram_follow_n_r_and_w(tab):
    await watch_new_key(tab, "quorums")
    for n, r, w in [(5, 1, 4), (3, 3, 1)]:
        for name, count in zip("NRW", (n, r, w), strict=True):
            await tab.page.get_by_role("combobox", name=name, exact=True).select_option(str(count))
            await tab.idle()
        await expect(tab.page.locator(".ring .node.primary")).to_have_count(n)

        assert len((await tab.send("Put", "n1", "strict", "tea"))["write"]["replicas"]) == n
        await tab.shows(f"Quorum met: W={w}", ".diagram")
        await tab.shows(f"-w {w}", ".terminal code")
        await tab.send("Get", "n1")
        await tab.shows(f"Quorum met: R={r}", ".diagram")
        await tab.shows(f"-r {r}", ".terminal code")
        await tab.click("Ring")


@pytest.mark.costly(
    "chaos/test_gossip.py", "test_gossip_detects_a_partition_and_converges_afterwards"
)
async def test_gossip_spreads_after_partition_heals_and_page_meets_wcag(tab, demo):
    await demo.cluster.inject(Fault.parse("split n1,n2"))
    await tab.shows("dynamo demo split n1,n2", ".terminal")
    await tab.do("Resume load", "Gossip a change")
    await expect(tab.row("n2")).to_contain_text("from n1")
    await expect(tab.page.locator(".side-1 .learned")).to_contain_text(["not yet"] * 3)
    await tab.page.locator("p.stale").first.wait_for()
    await tab.do("Pause load")

    await tab.page.evaluate(Axe().axe_script)
    for scheme, size in (("light", FULL_HD), ("dark", SMALL)):
        await tab.page.emulate_media(color_scheme=scheme)
        await tab.page.set_viewport_size(size)
        found = await tab.page.evaluate(CHECK, WCAG)
        assert found == {"violations": [], "has_contrast": True, "fits": True}
        assert await tab.page.locator("html, .rows, .sides").evaluate_all(
            "all => all.every(one => one.scrollHeight <= one.clientHeight + 1)"
        )

    await tab.do("Heal")
    await expect(tab.page.locator("table")).not_to_contain_text("not yet")


@pytest.mark.costly(
    "demo/test_cluster.py", "test_disk_faults_take_effect_immediately_and_end_with_their_block"
)
async def test_disk_can_be_filled_and_wiped_from_the_page(tab, demo):
    await tab.do("Resume load", "fill-disk n2")
    await tab.shows("the disk of n2 is full", "h1")
    await expect(tab.row("n2")).to_contain_text("bad disk")
    await totals_after(tab, "sloppy", 20)
    await expect(tab.page.locator(".lab b")).to_have_text(["–"] * 3)  # noqa: RUF001
    await tab.do("Pause load", "heal fill-disk n2", "wipe n2")
    await tab.shows("its disk is wiped", "h1")
    await tab.do("start n2")
    await tab.shows("all connected", "h1")
    await demo.cluster.recover()


async def test_put_after_a_miss_or_a_failed_get_does_not_reuse_an_older_context(tab, demo):
    assert sorted(await watch_new_key(tab, "k0")) == SIDES[1]
    await tab.do("Split")
    await tab.send("Put", "n3", value="milk")
    await tab.send("Get", "n3")
    await tab.send("Get", "n1")
    await tab.shows("The value is not known. (Only stand-ins replied.)", ".terminal")
    await tab.send("Put", "n1", value="tea")
    await tab.do("Heal", "Get")
    await tab.shows("2 siblings: milk | tea", ".terminal")

    await tab.do("Split")
    await tab.send("Get", "n1", mode="strict")
    await tab.shows("Rejected", ".terminal")
    await tab.send("Put", "n3", value="rice")
    await tab.shows("The key now has 3 siblings", ".terminal")
    await tab.do("Get")
    await tab.shows("3 siblings: milk | rice | tea", ".terminal")

    await tab.do("pause n1", "kill n2", "Heal")
    await tab.shows("not known, because n1 is paused, and n2 is stopped", ".terminal")
    await tab.shows("Hints held by n1 and n2 could not be counted", ".terminal")
    await tab.shows("To bring back n1 and n2, click start", ".terminal")
    await expect(tab.page.locator(".terminal")).not_to_contain_text("No keys")
    await tab.page.set_viewport_size({"width": 1280, "height": 600})
    await expect(tab.page.locator(".tour")).to_be_in_viewport(ratio=1)
    await expect(tab.row("n5").locator("th")).to_be_in_viewport(ratio=0.99)
    assert await tab.page.locator(".rows").evaluate_all(OVERFLOWING) == []
    await tab.send("Put", "n2", value="oil")
    await tab.shows("Not sent: n2 is not accepting connections", ".terminal")


async def test_phone_shows_whole_headings_and_all_fault_buttons(tab):
    await tab.page.set_viewport_size(PHONE)
    await watch_new_key(tab, "phone")
    await tab.send("Put", "n1", value="jam, milk, tea and a long list of other things")
    await tab.do("Split", "kill n2")
    assert await tab.page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
    assert await tab.page.locator(".rows, .sides").evaluate_all(OVERFLOWING) == []
    assert await tab.page.locator(".titles h3").evaluate_all(LINES_OF_FIRST_WORD) == [1, 1, 1]
    await tab.click("Faults of n5")
    menu = await tab.page.locator("#faults-n5").bounding_box()
    assert 0 <= menu["x"] <= PHONE["width"] - menu["width"]


async def test_healing_a_disk_keeps_the_partition(tab, demo):
    await tab.do("Split", "fill-disk n1")
    await tab.click("Faults of n1")
    await tab.page.get_by_role("button", name=re.compile("^heal (fill-disk )?n1$")).click()
    await tab.idle()
    await expect(tab.page.locator("h1")).to_have_text(
        re.compile(r"Partitioned: n1 n2 \| n3 n4 n5$")
    )
    assert len(demo.cluster.current_state().cuts) == 12


async def test_node_is_throttled_and_delayed_and_each_fault_heals_separately(tab, demo):
    await tab.do("throttle n1", "throttle n2", "delay n1")
    await expect(tab.link("n1", "n3")).to_contain_text("200 ms, 50 kB/s")
    await expect(tab.page.locator(".link-label")).to_have_count(7)
    assert await tab.page.locator(".link-label text").evaluate_all(COVERED_LABELS) == []
    await tab.do("heal throttle n2 --kb-per-s 50")
    await expect(tab.link("n2", "n3")).not_to_contain_text("kB/s")
    await expect(tab.link("n1", "n2")).to_contain_text("200 ms, 50 kB/s")
    for headline in ("1 link cut; 4 links slow", re.compile(r"^\W*4 links slow")):
        await tab.link("n1", "n3").press("Enter")
        await tab.shows(headline, "h1")
        await tab.idle()
    await expect(tab.link("n1", "n3")).to_contain_text("200 ms, 50 kB/s")
    await tab.do("kill n1", "heal delay n1 --ms 200")
    await expect(tab.link("n1", "n3")).to_have_text("50 kB/s")


async def test_headline_counts_cuts_within_a_side(tab, demo):
    await tab.do("Split")
    await tab.link("n3", "n4").press("Enter")
    await tab.shows("Partitioned: n1 n2 | n3 n4 n5, 1 link cut within a side", "h1")
    await tab.idle()


async def test_prediction_follows_a_change_of_the_bucket_type(tab, demo):
    async with demo.cluster.client("n1") as client:
        await client.update_bucket_type("default", {"pr": "all", "pw": "all"})
        try:
            await tab.do("Resume load", "kill n2")
            sloppy = (await totals_after(tab, "sloppy", 30))[0]
            assert sloppy["predicted"] == pytest.approx(sloppy["refused"], abs=3)
            assert sloppy["refused"] > 5
        finally:
            await demo.cluster.start()
            await client.update_bucket_type("default", {"pr": 0, "pw": 0})


async def test_page_escapes_html_in_keys_and_values(tab, demo):
    key, value = "<img src=x>/?#%", "</td><img src=x onerror=alert(1)>"
    await tab.page.get_by_label("Key", exact=True).fill(f"<b>/{key}")
    await tab.page.get_by_label("through").select_option("n4")
    await tab.page.get_by_label("Value").press_sequentially(f"{value}\n")
    await tab.shows(f"dynamo put '<b>' '{key}' '{value}' --node n4", ".terminal")
    await expect(tab.page.locator(".sibling bdi")).to_have_text([value] * 3)
    await tab.shows(f"<b>/{key}", ".sequence h2")
    assert await tab.page.locator("img").count() == 0
    await tab.click("Ring")
    await tab.shows(f"<b>/{key}", ".place")
    assert await tab.page.locator("img").count() == 0

    await tab.page.get_by_label("Value").fill("plain")
    await tab.do("Get", "Put")
    await expect(tab.page.locator(".sibling bdi")).to_have_text(["plain"] * 3)


async def test_consistent_put_is_rejected_if_key_changed_since_last_get(tab):
    await tab.page.get_by_label("Key", exact=True).fill("users/lee")
    mode = tab.page.get_by_role("combobox", name="as", exact=True)
    await mode.select_option("consistent")
    await tab.shows(re.compile("users/lee.*consistent"), ".place")
    await tab.page.get_by_label("Value").fill("Ann")
    await tab.do("Put")
    await tab.page.get_by_label("Value").fill("Bob")
    await tab.do("Put")
    await tab.shows("Rejected: the key already exists", ".terminal")
    await tab.do("Get", "Put")
    await expect(tab.page.locator(".sibling bdi")).to_have_text(["Bob"] * 3)
    await mode.select_option("sloppy")
    await expect(tab.page.locator(".sibling bdi")).to_have_count(0)


async def test_get_returns_long_siblings_in_full_but_keeps_message_short(tab):
    where, values = {"bucket": "b", "key": "k", "node": "n1"}, [str(at) * 500 for at in range(8)]
    missing = await (await post(tab, "key", action="get", **where)).json()
    for value in values:
        await post(tab, "key", action="put", value=value, context=missing["context"], **where)
    answer = await (await post(tab, "key", action="get", **where)).json()
    assert answer["values"] == values
    assert len(answer["message"]) < 500


async def test_content_security_policy_matches_console(tab, demo):
    answers = [
        await tab.page.request.get(url) for url in (demo.url, f"{demo.cluster.url('n1')}/console")
    ]
    own, consoles = (
        re.sub(r"nonce-\w+", "", one.headers["content-security-policy"]) for one in answers
    )
    assert own == consoles


async def test_a_frozen_node_does_not_stall_the_others(tab, demo):
    pid = demo.cluster.nodes["n5"].pid
    os.kill(pid, signal.SIGSTOP)  # not by the verb, after which the node would not be asked
    try:
        await expect(tab.row("n1").get_by_role("img", name="n5 suspected")).to_be_visible()
        await tab.shows("n5 not responding", "h1")
    finally:
        os.kill(pid, signal.SIGCONT)
        await demo.cluster.start()


async def test_node_that_starts_after_the_timeout_is_shown_as_up(tab, demo, monkeypatch):
    tab.excused.append("503")
    await tab.do("kill n5")
    with monkeypatch.context() as patch:
        node = demo.cluster.nodes["n5"]
        patch.setattr(node, "wait_until_ready", partial(node.wait_until_ready, timeout_s=0))
        patch.setattr(node, "_answers", AsyncMock(return_value=False))
        await tab.do("start n5")
        await tab.page.reload()
        await tab.shows("n5 is still starting", ".terminal .failed")
        await tab.shows("n5 starting", "h1")
    await tab.shows("n5 has now started", ".terminal")
    await tab.shows("all connected", "h1")


async def test_the_load_ends_when_the_page_is_closed(tab, demo):
    await tab.do("Resume load")
    async with demo.cluster.client("n1") as client:

        async def reads_in_a_second():
            before = (await client.stats())["node_gets_total"]
            await asyncio.sleep(1)
            return (await client.stats())["node_gets_total"] - before

        async def is_quiet():
            return not await reads_in_a_second() and not await reads_in_a_second()

        assert await wait_until(reads_in_a_second, within_s=20)
        await tab.page.goto("about:blank")
        assert await wait_until(is_quiet, within_s=20)


async def test_page_api_returns_400_with_error_for_invalid_requests(tab):
    for path, body in [
        ("load", {"n": 6}),
        ("load", {"r": 4}),
        ("load", {"w": 0}),
        ("watch", {"bucket": "", "key": "a"}),
        ("news", {"node": "n9"}),
        ("key", {"bucket": "a", "key": "b", "action": "get", "node": "n9"}),
        ("key", {"bucket": "a", "key": "b", "action": "get", "node": "n1,n2"}),
    ]:
        answer = await post(tab, path, **body)
        assert (answer.status, list(await answer.json())) == (400, ["error"]), body


async def watch_new_key(tab, key):
    """Watch a key, and return its primaries."""
    await post(tab, "watch", bucket="carts", key=key)
    await tab.shows(f"carts/{key}", ".place")
    return await tab.page.locator(".place .chips").first.locator(".chip").all_inner_texts()


@pytest.mark.parametrize("mechanism", ["Hinted handoff", "Read repair", "Anti-entropy"])
@pytest.mark.costly(
    "simulation/repair/test_switches.py",
    "test_missed_write_and_delete_are_repaired_only_once_a_mechanism_is_enabled",
)
async def test_replica_stays_stale_until_one_mechanism_is_enabled(tab, demo, mechanism):
    writer, _, stale = await watch_new_key(tab, mechanism)
    await tab.do(f"kill {stale}")  # it must follow the switches that are set while it is down
    for name in MECHANISMS.values():
        await tab.switch(name, is_enabled=False)
    await tab.send("Put", writer, value="tea")
    await tab.do(f"start {stale}")
    await tab.shows("still pending", ".terminal")
    assert not (await tab.send("Get", stale))["read"].get("repairs")
    if mechanism == "Read repair":  # neither the page's polling nor Heal may trigger it
        await tab.switch(mechanism, is_enabled=True)
        await tab.do("Heal")
    for _ in range(3):
        await tab.page.wait_for_event("response", lambda one: one.url.endswith("/page/state"))
    await expect(tab.row(stale)).to_contain_text("stale")
    await expect(tab.row(stale)).not_to_contain_text("tea")

    if mechanism == "Read repair":
        await tab.do("Get")
    else:
        await tab.switch(mechanism, is_enabled=True)
    await expect(tab.row(stale)).to_contain_text("tea", timeout=30_000)
    await expect(tab.row(stale)).not_to_contain_text("stale")
    await expect(tab.page.locator(".hint")).to_have_count(0 if mechanism == "Hinted handoff" else 1)


async def test_page_names_the_proxy_and_links_to_the_console(tab, demo):
    await tab.shows(re.compile("dynamo demo.*(Toxiproxy|built-in relay)"), ".identity")
    async with tab.page.expect_popup() as opened:
        await tab.page.get_by_role("link", name="Console").click()
    console = await opened.value
    await expect(console.locator("main")).to_contain_text("n5")
    await console.close()


@pytest.mark.costly(
    "console/test_demo_page.py", "test_diagram_matches_the_trace_of_a_healthy_write"
)
async def test_page_fits_a_laptop_after_two_restarts_and_a_join(page, tmp_path):
    """Uses its own demo, because a join changes the placement."""
    async with start_demo(tmp_path / "data", base_port=free_base_port(12)) as demo:
        tab = DemoTab(page, demo.url)
        await post(tab, "load", paused=True)
        await tab.open()
        await page.set_viewport_size(LAPTOP)
        await tab.send("Put", "n5", value="jam")
        await demo.cluster.switch_repairs(MECHANISMS, is_enabled=False)
        await tab.do("kill n2")
        for value in ("jam, milk", "jam, milk, tea"):
            await tab.do("kill n5", "start n5", "Get")
            await tab.send("Put", "n5", value=value)
        await tab.shows("--context", ".terminal code")
        assert await page.locator(".terminal, .terminal code").evaluate_all(OVERFLOWING) == []
        await tab.do("start n2")
        old, new = (tab.row(node).locator(".clock .chip") for node in ("n2", "n5"))
        await expect(new).to_have_count(3)
        assert await old.inner_text() in await new.all_inner_texts()

        await tab.do("Add a node")
        await tab.shows("moved 32 of 192 replicas, about 17%", ".rebalancing")
        titles = await page.locator(".moved title").all_text_contents()
        primaries = await demo.cluster.observer.read_partition_primaries("n6")
        assert [int(re.fullmatch(r"Partition (\d+): n[1-5] → n6", one)[1]) for one in titles] == [
            partition for partition, nodes in enumerate(primaries) if "n6" in nodes
        ]
        assert await page.locator("html, .rows, .sides, .terminal").evaluate_all(OVERFLOWING) == []
        read = (await tab.send("Get", "n6"))["read"]  # the new node follows the switches too
        assert len({one["version"] for one in read["replicas"]}) == 2
        assert not read.get("repairs")
        await tab.leave()
        assert tab.errors == []
