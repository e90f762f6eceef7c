"""The console's writes replace only what the page shows, and change only what the user edited."""

import pytest
from msgspec import Raw
from playwright.async_api import expect

from dynamo.client.usage_warnings import UsageWarning
from dynamo.core.bulk.transfers import RedisWrite, RedisWriteBatch
from dynamo.features.dumps.rules.contents import encode

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

TEXT = "text/plain"
JSON = "application/json"
WOULD_BE_LOST = "that write would be lost"
WITHOUT_SIBLINGS = {
    "latest": {"allow_mult": False},
    "lww": {"allow_mult": False, "last_write_wins": True, "dvv_enabled": False},
    "once": {"allow_mult": False, "write_once": True},
    "consistent": {"consistent": True},
}


@pytest.fixture
def edits(client):
    return client.bucket("edits", bucket_type="shop")


async def new_bucket(client, bucket_type, properties):
    await client.create_bucket_type(bucket_type, properties)
    await client.activate_bucket_type(bucket_type)
    return client.bucket("b", bucket_type=bucket_type)


async def replace(bucket, key, body, **how):
    context = (await bucket.get(key)).context
    await bucket.put(key, body, content_type=TEXT, context=context, **how)


async def siblings(tab, path):
    return (await (await tab.page.request.get(f"{tab.url}/admin/copies/{path}")).json())["siblings"]


async def begin_edit(tab, path, text):
    await tab.open(f"keys/{path}")
    await tab.page.get_by_text("Edit or delete").click()
    await tab.page.get_by_label("New value").fill(text)


async def store(tab, button="Replace value…"):
    await tab.click(button)
    await tab.confirm("Store")


async def write_before(tab, pattern, write):
    """Let another client write after the page's last check, and before its request arrives."""

    async def intercept(route):
        await write()
        await route.continue_()

    await tab.page.route(pattern, intercept, times=1)


@pytest.mark.parametrize("policy", WITHOUT_SIBLINGS)
async def test_write_during_an_edit_survives_in_a_bucket_without_siblings(tab, client, policy):
    tab.excused = ["409", "412"]
    bucket = await new_bucket(client, policy, WITHOUT_SIBLINGS[policy])
    await replace(bucket, "k", b"milk")
    await begin_edit(tab, f"{policy}/b/k", "milk\ntea")
    await replace(bucket, "k", b"milk\neggs")
    for button in ("Replace value…", "Delete key…"):
        await tab.click(button)
        await tab.shows(WOULD_BE_LOST, "dialog")
        await tab.click("Close")

    for button, action in {"Replace value…": "Store", "Delete key…": "Delete"}.items():
        await tab.click("Refresh")
        await expect(tab.page.locator(".newer")).to_have_count(0)
        await write_before(tab, "**/keys/k?*", lambda: replace(bucket, "k", b"rice"))
        await tab.click(button)
        await tab.click(action)
        await tab.shows("was rejected", "dialog")
        await tab.shows("click Refresh", "dialog")
        await tab.click("Close")
        assert (await bucket.get("k")).value.body == b"rice"
        await tab.shows("rice", ".newer")

    await tab.click("Refresh")
    await expect(tab.page.locator(".newer")).to_have_count(0)
    await tab.click("Replace value…")
    await tab.shows("rice", "dialog ul")
    await bucket.touch("k", ttl_s=7000)
    await tab.click("Store")
    if policy == "consistent":  # a touch writes a new version there
        await tab.shows(WOULD_BE_LOST, "dialog")
        await tab.click("Close")
        await tab.click("Refresh")
        await tab.shows("Expires in", "section:not(.newer) .value")
        await tab.click("Replace value…")
    await tab.shows("will still expire", "dialog")
    await tab.confirm("Store")
    found = await bucket.get("k")
    assert (found.value.body, found.ttl_s > 6900) == (b"milk\ntea", True)


async def test_dialog_reports_a_write_that_arrives_while_it_is_open(tab, edits):
    await replace(edits, "open", b"milk")
    await begin_edit(tab, "shop/edits/open", "milk\ntea")
    await tab.click("Replace value…")
    await tab.shows("contains all lines", "dialog")
    await replace(edits, "open", b"milk\neggs")
    await tab.click("Store")
    await tab.shows("Another client has written 1 value", "dialog")
    await expect(tab.dialog).not_to_contain_text("contains all lines")
    await tab.confirm("Store")
    assert {one.body for one in (await edits.get("open")).values} == {b"milk\ntea", b"milk\neggs"}


async def test_missing_key_is_created_with_its_buckets_data_type(tab, client):
    await new_bucket(client, "tallies", {"datatype": "counter", "ttl_s": 600})
    url = f"{tab.url}/types/tallies/buckets/b/datatypes/k"
    await tab.open("keys/tallies/b/k")
    await tab.page.get_by_label("Number").fill("5")
    await tab.click("Increment…")
    await tab.shows("with a TTL of 10 min", "dialog")
    await tab.confirm("Update")
    await tab.shows("is a counter", "h1")

    await tab.page.request.post(f"{url}?ttl_s=7000", data={"increment": 1})
    await tab.page.get_by_label("Number").fill("5")
    await tab.click("Increment…")
    await tab.confirm("Update")
    found = await tab.page.request.get(url)
    assert (await found.json())["value"] == 11
    assert float(found.headers["x-dynamo-ttl"]) > 6900

    await tab.open("keys/redis/0/missing")
    await tab.shows("Use a Redis client")
    await expect(tab.page.locator("form.editor")).to_have_count(0)


@pytest.mark.parametrize("is_sloppy", [True, False], ids=["sloppy", "strict"])
async def test_map_operations_and_delete_keep_unseen_updates(tab, client, is_sloppy):
    name, page = f"profiles-{is_sloppy}", tab.page
    await new_bucket(client, name, {"datatype": "map", "sloppy_quorum": is_sloppy})
    url = f"{tab.url}/types/{name}/buckets/b/datatypes/k"

    async def update(**fields):
        assert (await page.request.post(url, data={"update": fields})).ok

    await update(city_register="Oslo", tags_set={"add": "old"})
    await tab.open(f"keys/{name}/b/k")
    await page.get_by_label("Name").fill("city")
    await page.get_by_label("Text").fill("Rome")
    await update(visits_counter=1)
    await tab.click("Set a register…")
    await tab.shows('This replaces "Oslo"', "dialog")
    await update(city_register="Bern", tags_set={"add": "new"})
    await tab.click("Update")
    await tab.shows(WOULD_BE_LOST, "dialog")
    await tab.click("Close")

    await page.get_by_label("Operation").select_option("Remove a field")
    await page.get_by_label("Field (with").fill("tags_set")
    await tab.click("Remove a field…")
    await tab.confirm("Update")
    assert (await (await page.request.get(url)).json())["value"]["tags_set"] == ["new"]

    await tab.shows("Bern", "section:not(.newer) .value")
    await tab.click("Delete key…")
    await update(late_flag="enable")
    await tab.confirm("Delete")
    assert (await (await page.request.get(url)).json())["value"] == {"late_flag": True}

    await tab.shows("late_flag", "section:not(.newer) .value")
    await page.get_by_label("Operation").select_option("Disable a flag")
    await page.get_by_label("Name").fill("late_flag")
    await tab.click("Disable a flag…")
    await tab.confirm("Update")
    assert (await (await page.request.get(url)).json())["value"] == {"late_flag": False}


async def test_redis_string_keeps_line_ends_and_unseen_writes(tab):
    tab.excused = ["412", "409"]
    page, url = tab.page, f"{tab.url}/types/redis/buckets/0/redis"
    batch = encode(RedisWriteBatch([(b"poem", Raw(encode(RedisWrite(b"a\r\nb"))))]))
    assert (await page.request.post(url, data=batch)).ok

    async def stored():
        return await (await page.request.get(url.removesuffix("redis") + "keys/poem")).body()

    async def refresh():
        await expect(page.locator(".newer")).to_be_visible()
        await tab.click("Refresh")
        await expect(page.locator(".newer")).to_have_count(0)

    def write(text):
        return page.request.post(f"{url}/poem", data={"set": text})

    await tab.open("keys/redis/0/poem")
    await page.get_by_label("New value").fill("a\nb\nc")
    await write("d\r\n")
    await tab.click("Replace the text…")
    await tab.shows(WOULD_BE_LOST, "dialog")
    await tab.click("Close")
    for pattern, button, action in (
        ("**/redis/poem", "Replace the text…", "Update"),
        ("**/keys/poem?*", "Delete key…", "Delete"),
    ):
        await refresh()
        await write_before(tab, pattern, lambda action=action: write(f"{action}\r\n"))
        await tab.click(button)
        await tab.click(action)
        await tab.shows("was rejected", "dialog")
        await tab.click("Close")
        assert await stored() == f"{action}\r\n".encode()
    await refresh()
    await tab.click("Replace the text…")
    await tab.confirm("Update")
    assert await stored() == b"a\r\nb\r\nc"
    await tab.shows("c", "section:not(.newer) .value pre")
    await tab.click("Delete key…")
    await tab.confirm("Delete")
    await tab.shows("was deleted", "h1")


async def test_merging_redis_database_can_be_edited(tab, client):
    page, url = tab.page, f"{tab.url}/types/redis/buckets/7/redis"
    batch = encode(RedisWriteBatch([(b"text", Raw(encode(RedisWrite(b"old"))))]))
    assert (await page.request.post(url, data=batch)).ok
    with pytest.warns(UsageWarning, match="merging-database"):
        await client.bucket("7", bucket_type="redis").set_properties({"sloppy_quorum": True})
    await tab.open("keys/redis/7/text")
    await page.get_by_label("New value").fill("new")
    await tab.click("Replace the text…")
    await tab.confirm("Update")

    await page.request.post(f"{url}/ranks", data={"member": "ann", "score": 1})
    await tab.open("keys/redis/7/ranks")
    await page.get_by_role("textbox", name="Member").fill("ann")
    await page.get_by_role("textbox", name="Score").fill("2")
    await tab.click("Set a score…")
    await tab.shows("This replaces 1", "dialog")
    await tab.confirm("Update")
    await tab.shows('"ann": 2', "section:not(.newer) .value")
    await tab.click("Delete key…")
    await tab.confirm("Delete")
    await tab.shows("was deleted", "h1")


@pytest.mark.parametrize("button", ["Replace value…", "Create key…"])
async def test_draft_of_an_expired_value_needs_a_new_ttl(tab, edits, button):
    key = button[:6]
    await replace(edits, key, b"old", ttl_s=7000, indexes={"by_bin": "ann"})
    await begin_edit(tab, f"shop/edits/{key}", "draft")
    await edits.touch(key, ttl_s=0.001)
    if button == "Create key…":
        await tab.click("Refresh")
    await tab.click(button)
    await tab.shows("The value has expired", "dialog")
    await tab.click("Close")
    await tab.page.get_by_label("TTL").fill("600")
    await store(tab, button)
    [value] = await siblings(tab, f"shop/edits/{key}")
    assert (value["size_bytes"], value["indexes"]) == (5, [["by_bin", "ann"]])
    assert 570_000 < value["expires_in_ms"] <= 600_000


@pytest.mark.parametrize(
    ("key", "body", "expected"),
    [
        ("crlf", b"a\r\nb\r\n", b"a\r\nnew\r\nb\r\n"),
        ("mixed", b"a\rc\r\nb\n", b"a\rnew\r\nb\n"),
        ("binary", b"\0\xff", b"a\nnew\nb\n"),
        ("large", b"x" * 300_000, b"a\nnew\nb\n"),
    ],
    ids=["crlf", "mixed", "binary", "large"],
)
async def test_replacement_keeps_everything_but_the_body(tab, edits, key, body, expected):
    headers = {
        "content-type": "text/csv",
        "x-riak-meta-by": "ann",
        "x-riak-index-size_int": "1",
        "link": '</buckets/a/keys/b>; riaktag="t"',
    }
    url = f"{tab.url}/types/shop/buckets/edits/keys/{key}"
    await tab.page.request.put(url, data=body, headers=headers)
    await begin_edit(tab, f"shop/edits/{key}", "a\nnew\nb\n")
    await edits.touch(key, ttl_s=7000)
    await store(tab)
    found = await tab.page.request.get(url)
    assert await found.body() == expected
    assert all(text in found.headers[name] for name, text in headers.items())
    assert float(found.headers["x-dynamo-ttl"]) > 6900


async def test_refreshed_draft_inherits_from_the_new_value(tab, edits):
    await replace(edits, "renewed", b"[]", indexes={"by_bin": "ann"})
    await begin_edit(tab, "shop/edits/renewed", "[1]")
    context = (await edits.get("renewed")).context
    await edits.put(
        "renewed", b"[2]", content_type=JSON, context=context, ttl_s=7000, indexes={"by_bin": "bob"}
    )
    await tab.click("Refresh")
    await expect(tab.page.get_by_label("Content type")).to_have_value(JSON)
    await store(tab)
    [value] = await siblings(tab, "shop/edits/renewed")
    assert (value["content_type"], value["indexes"]) == (JSON, [["by_bin", "bob"]])
    assert value["expires_in_ms"] > 6_900_000


async def test_changing_only_the_ttl_keeps_a_binary_value(tab, edits):
    await edits.put("bytes", b"\0\xff", ttl_s=7000)
    await begin_edit(tab, "shop/edits/bytes", "")
    await tab.page.get_by_label("TTL").fill("0")
    await store(tab)
    found = await edits.get("bytes")
    assert (found.value.body, found.ttl_s) == (b"\0\xff", None)


async def test_union_has_every_index_and_the_longest_expiry(tab, edits):
    await edits.put("union", b'["a"]', content_type=JSON, indexes={"item_bin": "a"})
    await edits.put("union", b'["b"]', content_type=JSON, indexes={"item_bin": "b"}, ttl_s=30)
    await tab.open("keys/shop/edits/union")
    await tab.click("Replace all 2 values…")
    await tab.shows("will never expire", "dialog")
    await tab.confirm("Store")
    [value] = await siblings(tab, "shop/edits/union")
    assert value["expires_in_ms"] is None
    assert sorted(value["indexes"]) == [["item_bin", "a"], ["item_bin", "b"]]


async def test_key_list_shows_a_conflict_with_a_tombstone(tab, client):
    bucket = client.bucket("torn", bucket_type="shop")
    await bucket.put("k", b"one")
    context = (await bucket.get("k")).context
    await bucket.delete("k", context=context)
    await bucket.put("k", b"two", context=context)
    await tab.open("keys")
    await tab.page.get_by_label("Bucket/key").fill("shop/torn/*")
    await tab.click("Look up")
    await tab.shows("2 siblings, 1 deleted", ".found")


@pytest.mark.parametrize(("n_val", "nodes"), [(1, "1 node"), (4, "4 nodes")])
async def test_ring_is_drawn_with_the_n_val_of_the_key(tab, client, n_val, nodes):
    await new_bucket(client, f"copies{n_val}", {"n_val": n_val})
    try:
        await tab.open(f"ring/copies{n_val}/b/k")
        await tab.shows(f"each on {nodes}")
        await expect(tab.page.locator(".stops li")).to_have_count(n_val)
    finally:  # the type would change the health summary that other tests read
        await client.remove_bucket_type(f"copies{n_val}")


async def test_creating_a_type_warns_that_it_replaces_an_inactive_one(tab, client):
    await client.create_bucket_type("dormant", {"n_val": 2})
    await tab.open("keys")
    await tab.page.get_by_text("Create a bucket type").click()
    await tab.page.get_by_label("Name").fill("dormant")
    await tab.click("Create…")
    await tab.shows("replaces the inactive type", "dialog")


async def test_edit_keeps_an_index_term_that_a_header_would_split(tab, edits):
    # With `modified_at_ms`, the node accepts a term that only earlier releases let clients create.
    entry = {"value": "v1", "indexes": [["name_bin", "Smith, John"]], "modified_at_ms": 1}
    await tab.page.request.put(
        f"{tab.url}/types/shop/buckets/edits/keys/smith/versions", data=entry
    )
    await begin_edit(tab, "shop/edits/smith", "v2")
    await store(tab)
    [value] = await siblings(tab, "shop/edits/smith")
    assert (value["body_base64"], value["indexes"]) == ("djI=", entry["indexes"])


async def test_dialog_shows_headers_that_are_not_ascii(tab, edits):
    for city in ("Zürich", "Bern"):
        await edits.put("city", b"\0", indexes={"city_bin": city})
    await tab.open("keys/shop/edits/city")
    await tab.page.locator(".value", has_text="Zürich").get_by_role("button").click()
    await tab.shows("city_bin: Zürich", "dialog pre")
    await tab.click("Store")
    await tab.shows("has one value", "h1")
    assert list((await edits.get("city")).value.indexes) == [("city_bin", "Zürich")]


async def test_invalid_request_is_not_reported_as_possibly_applied(tab, edits):
    tab.excused = ["400"]
    await replace(edits, "forever", b"old")
    await begin_edit(tab, "shop/edits/forever", "new")
    await tab.page.get_by_label("TTL").fill("999999999")
    await tab.click("Replace value…")
    await tab.click("Store")
    await tab.shows("was rejected", "dialog")
    await expect(tab.dialog).not_to_contain_text("may have taken effect")


async def test_key_whose_primaries_are_silent_is_not_reported_as_missing(tab, edits):
    path = "/admin/copies/shop/edits/silent"
    report = await (await tab.page.request.get(tab.url + path)).json()
    copies = [copy | {"standing": "unknown"} for copy in report["copies"]]
    await replace(edits, "silent", b"old")
    await begin_edit(tab, "shop/edits/silent", "new")
    await tab.can(path, report | {"copies": copies})
    await tab.click("Delete key…")
    await tab.shows("did not respond", "dialog")
    await tab.click("Close")
    await tab.click("Refresh")
    await tab.shows("none of its primaries responded", "h1")
