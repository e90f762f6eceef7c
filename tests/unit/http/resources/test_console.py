import json
import re

import pytest
from jsonschema_rs import validator_for

from dynamo.core.reports.key_copies import EXCERPT_BYTES_MAX
from dynamo.http.description import openapi_document_bytes

DOCUMENT = json.loads(openapi_document_bytes("1"))
REPORTS = [
    path.removeprefix("/admin/")
    for path, methods in DOCUMENT["paths"].items()
    if path.startswith("/admin/")
    and "get" in methods
    and not re.search("type|buckets/|users", path)
]


@pytest.mark.parametrize("name", REPORTS)
async def test_a_report_is_as_described_also_with_bytes_that_are_no_text(talk, name):
    for _ in range(70 if name == "traffic" else 1):  # it samples one request in 16
        await talk.put("/buckets/b/keys/%FF", b"\xff", X_Riak_Meta_A="\udcff")
    told = await talk.get(f"/admin/{name}".format(bucket="b", key="%FF"))
    assert (b"\\udcff" in told.body) == name.startswith(("traffic", "copies", "clocks"))
    content = DOCUMENT["paths"][f"/admin/{name}"]["get"]["responses"]["200"]["content"]
    schema = {**content["application/json"]["schema"], "components": DOCUMENT["components"]}
    report = json.loads(told.body.replace(b"\\udcff", b"?"))
    validator_for(schema).validate(report)
    assert not name.startswith("each") or report["n1"]


async def test_of_a_large_value_only_the_beginning_is_reported(talk):
    await talk.put("/buckets/b/keys/k", b"x" * EXCERPT_BYTES_MAX)
    told = await talk.get("/admin/copies/b/k")
    (sibling,) = json.loads(told.body)["siblings"]
    assert (sibling["is_whole"], sibling["size_bytes"]) == (False, EXCERPT_BYTES_MAX)
    assert len(told.body) < 4096


async def test_only_browsers_are_led_from_the_root_to_the_console(talk):
    assert (await talk.get("/", Upgrade_Insecure_Requests="1")).headers["location"] == "console"
    assert b"riak_kv_wm_object" in (await talk.get("/", Accept="text/html, */*; q=.2")).body


async def test_other_sites_may_link_to_the_page_but_get_no_report(talk):
    assert (await talk.get("/console", Sec_Fetch_Site="cross-site")).status == 200
    assert (await talk.get("/admin/health", Sec_Fetch_Site="cross-site")).status == 403


async def test_each_page_has_a_nonce_of_its_own(talk):
    policies = {(await talk.get("/console")).headers["content-security-policy"] for _ in range(2)}
    assert len(policies) == 2


async def test_only_the_files_of_the_console_are_served_and_only_once(talk):
    tag = (await talk.get("/console/app/main.js")).headers["etag"]
    assert (await talk.get("/console/app/main.js", If_None_Match=tag)).status == 304
    for path in ("../routes.py", "app/..%2Findex.html", "app/%00"):
        assert (await talk.get(f"/console/{path}")).status == 404
