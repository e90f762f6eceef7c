"""Console cards with missing data, and isolation of cards that fail to render."""

import re
from collections.abc import Mapping

import msgspec
import pytest
from msgspec.structs import fields, replace
from playwright.async_api import expect

from dynamo.core.reports import traffic_rankings as rankings
from dynamo.core.reports.health_summary import Finding, Severity
from dynamo.core.reports.key_copies import KeyCopies
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.reports.stale_reads import StaleReads
from dynamo.core.reports.tombstones import Tombstones, WaitingKeys
from dynamo.core.reports.traffic import HotKey, NotableRequest, Traffic
from dynamo.core.reports.traffic_workloads import ThrottledWorkload
from tests.console.canned import NOW_MS, of_thirty_nodes, regions

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

NO_WORDS = re.compile(r"\b(null|undefined|NaN|Infinity|Invalid)\b|\[object|`|Could not display")

READS = {
    "overview": ("health", "history", "moves", "regions", "each/tombstones"),
    "ring/fruit/apple": ("health", "partitions", "moves", "copies/fruit/apple"),
    "keys/fruit/apple": ("health", "copies/fruit/apple"),
    "traffic": ("health", "traffic"),
}
"""The reports that each view shows."""


@pytest.fixture
def reports():
    """By their paths below `/admin/`; `serve` adds the copies of a key."""
    made, name = of_thirty_nodes(), ("default", "fruit", "apple")
    first, *others = made["health"].nodes
    first = replace(first, vitals=replace(first.vitals, regions=regions(), evicted_keys=1234))
    waits = [WaitingKeys(reason="settling", count=2, keys=[])]
    held = Tombstones(node="n1", held=2, owned=2, oldest_ms=NOW_MS, settling_s_max=9, waits=waits)
    receipt = {"read": {"replicas": [{"node": "n2", "answer": "silent"}]}}
    slow = NotableRequest(*name, "n1", NOW_MS, "get", 60, "timeout", receipt)
    load = rankings.EstimatedLoad(requests=96_000, requests_s=12, peak_s=1500, stands_out=True)
    client = rankings.TrafficClient("address", "192.0.2.1")
    traffic = Traffic(
        requests_s=9,
        hot=[HotKey(*name, 3, 1)],
        notable=[slow],
        silent=[],
        period_s=600,
        keys=[rankings.BusyKey(*name, load)],
        buckets=[rankings.BusyBucket(*name[:2], load)],
        clients=[rankings.BusyClient(client.kind, client.name, load)],
        large_values=[rankings.LargeValue(*name, 10**6, NOW_MS, client)],
        siblings=[rankings.KeyWithSiblings(*name, 40, NOW_MS)],
        failures=[rankings.FailureCount("http", "overloaded", 7, NOW_MS, client)],
        listings=[rankings.ListingCount(*name[:2], client, 30)],
        workloads=[ThrottledWorkload("large", "default", "<b>job", "<i>etl", 7, 2, 0.4, 1)],
    )
    return made | {
        "health": replace(made["health"], nodes=[first, *others]),
        "regions": regions(),
        "each/tombstones": {"n1": held, "n17": None},
        "traffic": traffic,
    }


async def serve(tab, reports):
    """Answer with these reports, also after they were changed."""
    copies = await tab.page.request.get(f"{tab.url}/admin/copies/fruit/apple")
    reports["copies/fruit/apple"] = msgspec.json.decode(await copies.body(), type=KeyCopies)
    for path in reports:
        await tab.page.route(
            f"**/admin/{path}",
            lambda route, _, path=path: route.fulfill(json=msgspec.to_builtins(reports[path])),
        )


async def drawn_anew(tab, view):
    await tab.page.goto("about:blank")
    await tab.open(view)


def with_nulls(value, is_chosen):
    """A report in which the chosen fields are null, of those whose types allow it."""
    if isinstance(value, msgspec.Struct):
        changes = {
            field.name: None
            if type(None) in getattr(field.type, "__args__", ())
            and is_chosen(f"{type(value).__name__}.{field.name}")
            else with_nulls(getattr(value, field.name), is_chosen)
            for field in fields(value)
        }
        return replace(value, **changes)
    if isinstance(value, Mapping):
        return {name: with_nulls(one, is_chosen) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return [with_nulls(one, is_chosen) for one in value]
    return value


async def test_hints_card_names_slow_links_and_stalled_deliveries(tab, reports):
    link = SlowLink(peer="n2", bytes_per_s=50_000, left_bytes=6 * 10**6, left_s=120)
    hints = [
        KeptHints(target="n2", hints=1, slow_link=link),
        KeptHints(target="n3", hints=1, stall_cause="no_reply"),
    ]
    first, *others = reports["health"].nodes
    first = replace(first, vitals=replace(first.vitals, hints=hints))
    reports["health"] = replace(reports["health"], nodes=[first, *others])
    await serve(tab, reports)
    await tab.open("overview")
    await tab.shows("from n1 to n2: 50 kB/s; about 2 min left")
    await tab.shows("from n1 to n3 has stalled")


async def test_console_shows_early_delivery_of_hints(tab, reports):
    stale_reads = StaleReads(possible=True, sentence="Reads can be stale.", to_do="Enable `it`.")
    health = reports["health"]
    reports["health"] = replace(health, verdict=replace(health.verdict, stale_reads=stale_reads))
    [slow] = reports["traffic"].notable
    hint = {"holder": "n4", "answer": "delivered", "waited_ms": 3}
    slow.receipt["read"]["replicas"][0]["awaited_hints"] = [hint]
    await serve(tab, reports)
    await tab.open("overview")
    await tab.shows("Reads can be stale. Enable it.")
    await tab.open("traffic")
    await expect(tab.page.locator(".receipt")).to_contain_text("n4, which was delivered early.")


@pytest.mark.parametrize("view", READS)
@pytest.mark.parametrize("known", [["NodeHealth.vitals"], []], ids=["figures", "whole nodes"])
async def test_cards_render_with_null_fields(tab, reports, view, known):
    await serve(tab, reports)
    for path in READS[view]:
        reports[path] = with_nulls(reports[path], lambda field: field not in known)
    await tab.open(view)
    for opener in await tab.page.locator("tbody th button").all():
        await opener.click()
    assert not NO_WORDS.findall(await tab.page.text_content("body"))
    if view == "overview":
        await tab.shows("oldest hint is unknown" if known else "Timed out waiting for a report")
        await expect(tab.page.get_by_text("lag unknown")).to_have_count(2 if known else 0)


@pytest.mark.parametrize(
    ("view", "path", "field", "titles"),
    [
        ("overview", "regions", "shares", ["Regions"]),
        ("overview", "history", "events", ["Requests", "Read latency", "Write latency", "Events"]),
        ("overview", "moves", "waits", ["Rebalancing"]),
        ("overview", "health", "verdict.live", ["Health status"]),
        ("overview", "health", "verdict.troubles", ["Nodes"]),
        ("ring/fruit/apple", "partitions", "replicas", ["Partitions", "Preference list"]),
        ("keys/fruit/apple", "copies/fruit/apple", "siblings", ["Key", "Values"]),
        ("traffic", "traffic", "hot", ["Hot keys"]),
        ("traffic", "traffic", "clients", ["Busiest clients"]),
    ],
)
async def test_broken_card_shows_error_without_affecting_others(
    tab, reports, view, path, field, titles
):
    tab.excused, headings = ["Could not display"], tab.page.locator("main section")
    await serve(tab, reports)
    await tab.open(view)
    cards = await headings.count()
    damaged = reports[path] = msgspec.to_builtins(reports[path])
    *outer, name = field.split(".")
    (damaged[outer[0]] if outer else damaged)[name] = None
    await drawn_anew(tab, view)
    await expect(tab.page.locator(".broken h2")).to_have_text(titles)
    assert await headings.count() >= cards


async def test_traffic_view_shows_throttled_workloads_with_escaped_names(tab, reports):
    await serve(tab, reports)
    await tab.open("traffic")
    row = tab.page.locator("tr", has_text="<b>job (large, user <i>etl)")
    await expect(row.locator("td")).to_have_text(["7", "2", "200 ms", "1"])


async def test_commands_in_health_text_render_as_code(tab, reports):
    sentence = "It differs: run `dynamo status`."
    texts = ("sentence", "clients", "next_failure", "can_wait", "to_do", "unknown")
    also = [Finding(Severity.WARN, "A warning", sentence, sentence, sentence)]
    verdict = replace(reports["health"].verdict, also=also, **dict.fromkeys(texts, sentence))
    reports["health"] = replace(reports["health"], verdict=verdict)
    await serve(tab, reports)
    await tab.open("overview")
    await expect(tab.page.locator(".state code")).to_have_text(["dynamo status"] * 8)
    assert "`" not in await tab.page.text_content("body")


async def test_consequence_is_shown_without_a_remedy(tab, reports):
    also = [Finding(Severity.WARN, "", "Writes failed.", "", "Fix it.", caused_by="disk_full")]
    verdict = replace(reports["health"].verdict, also=also)
    reports["health"] = replace(reports["health"], verdict=verdict)
    await serve(tab, reports)
    await tab.open("overview")
    await tab.shows("Same cause: Writes failed.", ".also")
    assert "Fix it." not in await tab.page.text_content(".also")


async def test_evicted_keys_are_counted_for_the_cluster_and_for_each_node(tab, reports):
    await serve(tab, reports)
    await tab.open("overview")
    await tab.shows("1,234 keys were evicted")
    await tab.click("n1")
    await tab.shows("Evicted keys1,234", ".details")


async def test_definition_lists_fit_narrow_screen_without_breaking_words(tab, reports):
    await serve(tab, reports)
    await tab.page.set_viewport_size({"width": 390, "height": 900})
    await tab.open("overview")
    await tab.shows("Region asia")
    widths = await tab.page.locator(".facts dt").evaluate_all("all => all.map(e => e.clientWidth)")
    assert min(widths) > 120
    assert await tab.page.evaluate("document.documentElement.scrollWidth") <= 390


async def test_regions_card_shows_replication_problems(tab, reports):
    await serve(tab, reports)
    await tab.open("overview")
    for text in ("behind", "in redis/0: transfer in progress", "deletes win"):
        await expect(tab.page.locator(".sentences").get_by_text(text)).to_be_visible()
    restored, (first, *others) = (
        Regions(fenced=["redis/0 takes no writes"]),
        reports["health"].nodes,
    )
    first = replace(first, vitals=replace(first.vitals, regions=restored))
    reports |= {"regions": restored, "health": replace(reports["health"], nodes=[first, *others])}
    await drawn_anew(tab, "overview")
    await tab.shows("redis/0 takes no writes")


@pytest.mark.parametrize(
    ("equal", "title"),
    [(0, "could not be fully compared"), (6, "Only 6 of 64"), (64, "All replicas are in sync")],
)
async def test_overview_states_whose_view_it_shows_and_what_was_compared(
    tab, reports, equal, title
):
    counts = {"at_ms": NOW_MS, "equal": equal, "incomplete": 64 - equal, "different": 0}
    await serve(tab, reports | {"comparison": counts})
    await tab.open("overview")
    await tab.shows(title)
    await tab.shows("view from n1, which cannot reach n17", ".state")


@pytest.mark.parametrize("down", [(), ("n17",)])
async def test_absence_is_reported_only_if_every_node_responded(tab, reports, down):
    health = of_thirty_nodes(down=down)["health"]
    nodes = [replace(n, vitals=n.vitals and replace(n.vitals, hints=[])) for n in health.nodes]
    none = Tombstones(node="n1", held=0, owned=0, oldest_ms=None, settling_s_max=9, waits=[])
    reports["health"] = replace(health, nodes=nodes)
    reports["each/tombstones"] = {"n1": none} | dict.fromkeys(down)
    reports["traffic"] = Traffic(requests_s=0, hot=[], notable=[], silent=down, period_s=600)
    await serve(tab, reports)
    await tab.open("overview")
    for absent, unknown in (
        ("No pending hints", "Hints on n17 are unknown"),
        ("No tombstones", "Tombstones on n17 are unknown"),
    ):
        await tab.shows(unknown if down else absent)
        await expect(tab.page.locator("main")).not_to_contain_text(absent if down else unknown)
    await tab.open("traffic")
    cards = await tab.page.locator("main section").all_text_contents()
    assert {"unknown for n17" in card for card in cards} == {bool(down)}


async def test_figures_name_the_nodes_that_they_exclude(tab, reports):
    [first, *_] = reports["health"].nodes
    health = of_thirty_nodes(per_machine=3)["health"]
    reports["health"] = replace(health, nodes=[replace(first, machine="m1"), *health.nodes[1:]])
    reports["regions"] = replace(reports["regions"], silent=["n17"])
    reports["traffic"] = replace(reports["traffic"], silent=["n17"])
    await serve(tab, reports)
    await tab.open("overview")
    for title in ("hints pending", "tombstones awaiting", "Region eu"):
        await tab.shows("Excludes n17", f"section:has(h2:has-text('{title}'))")
    await tab.shows("figures exclude n17", "tr.machine:has-text('2 of 3 up')")
    await tab.shows("At least 1,234 keys were evicted")
    await tab.shows("the time left is unknown")
    await tab.open("traffic")
    cards = await tab.page.locator("main section").all_text_contents()
    assert all("Excludes n17" in card for card in cards)


async def test_overview_links_to_the_conflict_search(tab):
    await tab.open("overview")
    await tab.page.get_by_role("link", name="Find keys with conflicts").click()
    await tab.shows("Keys", "nav [aria-current]")
    assert tab.page.url.endswith("#keys/conflicts")
