"""The dashboard's tour in Chromium, while the user interferes with it."""

import re

import pytest
import pytest_asyncio
from playwright.async_api import expect

from chaos.demo.server import start_demo
from tests.console.demo_tab import SMALL, DemoTab
from tests.support.processes import free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.asyncio(loop_scope="session")]

RESTORE = "Restore this step"
TIME_OUT_BODIES = """() => {
    const start = stream => stream.error(new DOMException("signal timed out", "TimeoutError"));
    window.fetch = async () => new Response(new ReadableStream({ start }));
}"""
on_three_nodes = pytest.mark.parametrize("demo", [3], indirect=True, scope="module")
on_five_nodes = pytest.mark.parametrize("demo", [5], indirect=True, scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def demo(request, tmp_path_factory):
    data = tmp_path_factory.mktemp("tour") / "data"
    async with start_demo(data, nodes=request.param, base_port=free_base_port(12)) as demo:
        yield demo


@pytest_asyncio.fixture(loop_scope="session")
async def tab(page, demo):
    """A test may leave faults behind, since the tour's first step must end them."""
    tab = DemoTab(page, demo.url)
    await page.request.post(f"{demo.url}/page/load", data={"paused": True})
    await tab.open()
    yield tab
    await tab.leave()
    assert [error for error in tab.errors if not any(part in error for part in tab.excused)] == []


async def take_steps(tab, first, last):
    for number in range(first, last + 1):
        await expect(tab.page.locator(".tour .primary")).not_to_have_text(RESTORE)
        await tab.page.locator(".tour .primary").click()
        await tab.idle()
        await tab.shows(re.compile(f"^{number}/14 (?!The tour is paused)"), ".caption")


async def restore(tab, reason, caption):
    await tab.shows(re.compile(f"The tour is paused, because .*{reason}"), ".caption")
    await tab.do(RESTORE)
    await tab.shows(caption, ".caption")


async def set_properties(demo, node, bucket, **changes):
    async with demo.cluster.client(node) as client:
        await client.bucket(bucket).set_properties(changes)


@on_five_nodes
async def test_tour_pauses_and_restores_a_partition_that_was_healed(tab):
    await take_steps(tab, 1, 3)
    await tab.do("Heal")
    await restore(tab, "the partition has healed", "3/14 The network is partitioned")
    await take_steps(tab, 4, 4)
    await tab.shows("has not reached n1 and n2, on the other side", ".caption")
    await tab.do("Heal")
    await expect(tab.page.locator("table")).not_to_contain_text("not yet")
    await tab.do("Split")
    await tab.shows("has reached every node", ".caption")
    await take_steps(tab, 5, 5)
    await tab.do("Heal", "Split")
    await restore(tab, "“jam, milk” is on both sides", "hints ✉ for n4 and n5")
    await take_steps(tab, 6, 6)
    await tab.page.reload()
    await tab.shows(re.compile("6/14 Ann added tea through n3.*neither includes"), ".caption")
    await take_steps(tab, 7, 8)
    await tab.shows("includes those of the background clients", ".caption")


@on_five_nodes
@pytest.mark.costly(
    "console/test_demo_tour.py", "test_tour_pauses_and_restores_a_partition_that_was_healed"
)
async def test_tour_pauses_and_restores_a_node_that_was_killed(tab):
    await take_steps(tab, 1, 2)
    await tab.do("kill n4")
    await restore(tab, "n4 is down", "2/14 Ann added jam through n1, and it is stored on n2, n4")
    await take_steps(tab, 3, 3)
    await tab.do("pause n1", "throttle n3")
    await restore(tab, "n1 is paused, and .* 50 kB/s", "All nodes are still running")
    await tab.do("Back")
    await tab.shows("2/14", ".caption")
    await tab.shows("all connected", "h1")


@on_five_nodes
@pytest.mark.filterwarnings("ignore:unconfirmed-change", "ignore:hidden-siblings")
@pytest.mark.costly(
    "console/test_demo_tour.py", "test_tour_pauses_and_restores_a_partition_that_was_healed"
)
async def test_tour_resets_the_bucket_and_notices_a_change_on_one_side(tab, demo):
    await set_properties(demo, "n1", "carts", allow_mult=False)
    await take_steps(tab, 1, 9)
    await tab.shows("2 siblings: jam, milk | jam, tea", ".terminal")
    await tab.do("Back", "Back")
    await set_properties(demo, "n5", "carts", allow_mult=False)
    await restore(tab, "properties of carts have changed .*conflict_policy", "7/14 A strict read")
    await take_steps(tab, 8, 10)
    await tab.shows("replaced the 2 siblings", ".caption")
    await tab.send("Put", "n1", value="rice")
    await tab.shows("paused, because carts/ann holds “rice”", ".caption")
    await tab.do("End the tour")
    await take_steps(tab, 1, 1)


@on_three_nodes
@pytest.mark.costly(
    "console/test_demo_tour.py", "test_tour_pauses_and_restores_a_partition_that_was_healed"
)
async def test_sign_up_captions_give_the_observed_reasons(tab):
    await tab.page.set_viewport_size(SMALL)
    await take_steps(tab, 1, 11)
    await tab.do("Heal")
    await restore(tab, "the partition has healed", "11/14 Carts can be merged")
    await take_steps(tab, 12, 12)
    await tab.shows(re.compile("Ann got the name. Bob.s request failed, because one"), ".caption")
    await tab.do("Heal", "Split")  # this split isolates n1, and the tour's isolates n3
    await restore(tab, "the cuts differ", "12/14 Ann got the name")
    await take_steps(tab, 13, 13)
    await tab.shows("failed, because that side has no majority", ".caption")
    await take_steps(tab, 14, 14)
    await tab.shows("Bob learned that the name is taken. Ann is its only owner", ".caption")
    await take_steps(tab, 1, 1)


@on_three_nodes
async def test_gossip_caption_waits_until_the_reports_show_the_new_change(tab):
    await take_steps(tab, 1, 3)
    outdated = await (await tab.page.request.get(f"{tab.url}/page/state")).json()
    await tab.can("/page/state", outdated)
    async with tab.page.expect_response("**/page/news"):
        await tab.click("Watch gossip")
    for _ in range(3):
        await tab.page.wait_for_event("response", lambda one: one.url.endswith("/page/state"))
    assert "every node" not in await tab.page.locator(".caption").inner_text()
    await tab.page.unroute_all(behavior="wait")
    await tab.shows("4/14", ".caption")
    await tab.shows("has not reached n1 and n2", ".caption")


async def state_without_report(tab, absence):
    state = await (await tab.page.request.get(f"{tab.url}/page/state")).json()
    state["nodes"]["n2"] |= {"report": None, "absence": absence}
    return state


@on_three_nodes
async def test_click_takes_effect_after_a_node_has_been_checked(tab):
    await take_steps(tab, 1, 1)
    await tab.can("/page/state", await state_without_report(tab, "being checked"))
    await tab.shows("n2 being checked", "h1")
    await tab.click("Add jam")
    for _ in range(5):
        await tab.page.wait_for_event("response", lambda one: one.url.endswith("/page/state"))
    await tab.page.unroute_all(behavior="wait")
    await tab.shows("2/14 Ann added jam", ".caption")


@on_three_nodes
async def test_interrupted_replay_keeps_the_step_to_restore(tab):
    tab.excused = ["ERR_FAILED"]
    await take_steps(tab, 1, 3)
    await tab.do("Heal")
    await tab.page.route("**/verbs", lambda route: route.abort(), times=1)
    await tab.do(RESTORE)
    await restore(tab, "interrupted", "3/14 The network is partitioned")


@on_three_nodes
async def test_state_that_times_out_in_its_body_is_reported_in_plain_words(tab):
    await tab.page.evaluate(TIME_OUT_BODIES)
    await tab.do("Start the tour")
    await tab.shows("The demo did not respond", ".terminal .failed")
