"""Finding the keys that have siblings, and resolving them."""

import asyncio
import re

import pytest
from playwright.async_api import expect

from dynamo import Put
from dynamo.errors import QuorumError
from dynamo.http.quorum_texts import quorum_explanation
from tests.console.browser import WAIT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

TEXT = "text/plain"
RANGE = "**/bulk/range?*"


@pytest.fixture
def shop(client):
    """Returns a bucket in which every write without a context becomes a sibling."""
    return lambda name: client.bucket(name, bucket_type="shop")


async def search_conflicts(tab, pattern):
    await tab.open("keys/conflicts")
    await tab.page.get_by_label("Bucket/key").fill(pattern)
    await tab.click("Look up")


async def test_conflicts_are_found_from_the_overview_and_resolved(tab, client):
    page, orders = tab.page, client.bucket("orders")
    await orders.put_many({f"o{number:04}": b"new" for number in range(1100)})
    for key in ("o0007", b"o1050\xff"):
        context = (await orders.get(key)).context
        for body in (b"paid", b"cancelled"):
            await orders.put(key, body, content_type=TEXT, context=context, w="all")
    held = asyncio.Queue()
    await page.route(re.compile("bulk/range.*continuation"), held.put_nowait, times=1)
    await tab.open("overview")
    await page.locator("a[href='#keys/conflicts']").click()
    await tab.click("orders")
    await asyncio.wait_for(held.get(), WAIT_MS / 1000)
    await tab.shows("Searching… Checked 1,000 keys, up to o0999", ".scan")
    await tab.shows("Found at least 1 conflict in bucket orders")
    await tab.click("Pause")
    await tab.shows("remaining keys have not been checked", ".scan")
    await tab.click("Continue")
    await tab.shows("Checked all 1,101 keys", ".scan")
    await tab.shows("Found 2 conflicts")

    for resolved, name in enumerate(("o0007", "o1050"), start=1):
        await page.get_by_role("link", name=name).click()
        await page.get_by_role("button", name="Use this value").first.click()
        await tab.click("Replace all 2 values…")
        await tab.confirm("Store")
        await page.go_back()
        await expect(page.locator(".found").get_by_text("resolved")).to_have_count(resolved)
        await tab.shows(f"Resolved {resolved} of 2 conflicts")
    await tab.click("Search again")
    await tab.shows("No conflicts in bucket orders")


@pytest.mark.parametrize("detour", ["overview", "keys", "keys/fruit/apple", None])
async def test_reopened_search_finds_a_new_conflict(tab, shop, detour):
    name = f"reopened-{detour}".replace("/", "-")
    await shop(name).put("k", b"one")
    await search_conflicts(tab, f"shop/{name}/*")
    await tab.shows("No conflicts")
    await shop(name).put("k", b"two")
    if detour:
        await tab.open(detour)
        await tab.open("keys/conflicts")
    else:
        await tab.click("Look up")
    await tab.shows("Found 1 conflict")


async def test_key_page_leads_back_to_the_search_and_the_bucket(tab, shop):
    page = tab.page
    for key in ("torn", "torn", "whole"):
        await shop("back").put(key, b"x")
    await search_conflicts(tab, "shop/back/t*")
    await page.get_by_role("link", name="torn").click()
    await page.get_by_role("link", name="Back to the search").click()
    await tab.shows("Found 1 conflict")
    await page.get_by_role("link", name="torn").click()
    await tab.click("All keys in bucket back")
    await expect(page.locator(".found tbody th")).to_have_text(["torn", "whole"])
    await page.get_by_role("link", name="whole").click()
    await tab.shows("has one value", "h1")
    await page.get_by_role("link", name="Keys", exact=True).click()
    await tab.shows("2 keys in bucket back")


async def test_errors_omit_advice_that_needs_a_query_parameter(tab):
    tab.excused = ["503"]
    advice = quorum_explanation(
        QuorumError("R", needed=2, got=1, definite=True),
        {"r", "allow_partial", "sloppy_condition"},
        is_consistent=False,
        is_read=True,
        is_strict_condition=True,
        weaker={"r": 1},
    )
    for response in (
        {"status": 503, "body": "R-value unsatisfied", "headers": {"X-Dynamo-Explanation": advice}},
        {"json": {"results": [{"key": "apple", "error": "unsatisfied", "explanation": advice}]}},
    ):
        await tab.page.goto("about:blank")
        await tab.page.route(RANGE, lambda route, _, response=response: route.fulfill(**response))
        await search_conflicts(tab, "fruit/*")
        await tab.shows("retry when more nodes are reachable", ".wide")
        assert "=" not in await tab.page.locator(".wide").inner_text()


async def test_conflicts_are_paged_and_narrowed_by_prefix(tab, shop):
    found, names = tab.page.locator(".found tbody th"), [f"k{number:02}" for number in range(53)]
    for body in (b"one", b"two"):
        await shop("paged").put_many(dict.fromkeys(names, body))
    await search_conflicts(tab, "shop/paged/*")
    await expect(found).to_have_text(names[:50])
    await tab.click("Next page")
    await expect(found).to_have_text(names[50:])
    await expect(tab.page.get_by_role("button", name="Next page")).to_have_count(0)
    await tab.page.get_by_label("Key prefix").fill("k1")
    await expect(found).to_have_text(names[10:20])
    await tab.page.get_by_label("Search by").select_option("key")
    await tab.shows("10 matches in bucket paged")


async def test_search_that_missed_keys_does_not_report_no_conflicts(tab, client):
    tab.excused = ["503", "429"]
    page, main = tab.page, tab.page.locator("main")
    await page.route(RANGE, lambda route: route.fulfill(status=503, body="n2 is down"))
    await page.route(RANGE, lambda route: route.fulfill(status=429), times=1)
    await search_conflicts(tab, "fruit/*")
    await tab.shows("The search failed. 503: n2 is down")
    await expect(main).not_to_contain_text(re.compile("No conflicts|no siblings"))

    results = [
        {
            "key": "apple",
            "status": 503,
            "error": "R-value unsatisfied",
            "explanation": "n3 is slow",
        },
        {"key": "pear", "status": 404, "primaries": 0},
    ]
    await page.route(RANGE, lambda route: route.fulfill(json={"results": results}))
    await tab.click("Continue")
    await tab.shows("2 keys could not be checked", ".scan")
    await tab.shows("n3 is slow")
    await expect(main).not_to_contain_text(re.compile("No conflicts|no siblings"))

    await client.create_bucket_type("newest", {"allow_mult": False})
    await client.activate_bucket_type("newest")
    await search_conflicts(tab, "newest/b/*")
    await tab.shows("return only one of several concurrent writes", ".scan")


async def test_conflict_between_large_values_is_listed_and_resolved_by_keeping_one(tab, shop):
    page, bucket = tab.page, shop("large")
    await bucket.put_many({f"a{number}": b"x" * 1_500_000 for number in range(3)})
    text, binary = "\ufeffé".encode() + b"x" * 200_000, b"x" * 200_000 + b"\xff"
    for key in ("text", "binary"):
        for body, by in ((text, "text"), (binary, "binary")):
            await bucket.put(key, body, content_type=TEXT, indexes={"by_bin": by})
    await tab.open("keys")
    await page.get_by_label("Bucket/key").fill("shop/large/*")
    await tab.click("Look up")
    await expect(page.locator(".found .warn")).to_have_text(["▲ 2 siblings"] * 2)
    await expect(page.locator(".found").get_by_text("1.5 MB")).to_have_count(3)

    for key, body in {"text": text, "binary": binary}.items():
        await tab.open(f"keys/shop/large/{key}")
        await tab.shows(f"{key} has 2 values", "h1")
        await page.locator(".value", has_text=f"by_bin: {key}").get_by_role("button").click()
        await tab.confirm("Store")
        kept = (await bucket.get(key)).value
        assert (kept.body, list(kept.indexes)) == (body, [("by_bin", key)])


async def test_one_sibling_can_be_kept_if_together_they_exceed_a_json_response(tab, shop):
    tab.excused = ["413"]
    bucket, bodies = shop("huge"), {by: by.encode() * 2_200_000 for by in "ab"}
    for by, body in bodies.items():
        await bucket.put("k", body, content_type=TEXT, indexes={"by_bin": by})
    await tab.open("keys/shop/huge/k")
    await tab.page.locator(".value", has_text="by_bin: a").get_by_role("button").click()
    await tab.confirm("Store")
    assert (await bucket.get("k")).value.body == bodies["a"]


async def test_kept_sibling_keeps_index_terms_that_are_too_many_to_load(tab, shop):
    bucket, terms = shop("indexed"), [f"{number:03}" + "x" * 200 for number in range(140)]
    await bucket.put_many([Put("k", b"indexed", indexes={"tag_bin": terms})])
    for number in range(11):
        await bucket.put("k", b"other %d" % number, indexes={"tag_bin": "other"})
    await tab.open("keys/shop/indexed/k")
    await tab.page.locator(".value", has_text="without metadata").get_by_role("button").click()
    explanation = await tab.dialog.filter(has_text="PUT").inner_text()
    await tab.confirm("Store")
    kept = (await bucket.get("k")).value
    assert kept.body == b"indexed"
    assert {term for _, term in kept.indexes} >= set(terms)
    assert "too large to load" in explanation
    assert "\N{MINUS SIGN} X-Riak-Index" not in explanation
