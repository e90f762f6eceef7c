import json
import re

import pytest
from jsonschema_rs import validator_for

from dynamo.core.reports.key_copies import EXCERPT_BYTES_MAX
from dynamo.http.description import openapi_document_bytes
from dynamo.installed import FEATURES

DOCUMENT = json.loads(openapi_document_bytes("1", FEATURES))
REPORTS = [
    path.removeprefix("/admin/")
    for path, methods in DOCUMENT["paths"].items()
    if path.startswith("/admin/")
    and "get" in methods
    and not re.search("type|buckets/|users", path)
]


@pytest.mark.parametrize("name", REPORTS)
async def test_report_matches_schema_with_non_utf8_data(client, name):
    for _ in range(250 if name == "traffic" else 1):  # it samples one request in 16
        await client.put("/buckets/b/keys/%FF", b"\xff", X_Riak_Meta_A="\udcff")
    response = await client.get(f"/admin/{name}".format(bucket="b", key="%FF"))
    assert (b"\\udcff" in response.body) == name.startswith(("traffic", "copies", "clocks"))
    content = DOCUMENT["paths"][f"/admin/{name}"]["get"]["responses"]["200"]["content"]
    schema = {**content["application/json"]["schema"], "components": DOCUMENT["components"]}
    report = json.loads(response.body.replace(b"\\udcff", b"?"))
    validator_for(schema).validate(report)
    assert not name.startswith("each") or report["n1"]


async def test_large_value_is_truncated_in_report(client):
    await client.put("/buckets/b/keys/k", b"x" * EXCERPT_BYTES_MAX)
    response = await client.get("/admin/copies/b/k")
    (sibling,) = json.loads(response.body)["siblings"]
    assert (sibling["is_whole"], sibling["size_bytes"]) == (False, EXCERPT_BYTES_MAX)
    assert len(response.body) < 4096


async def test_root_redirects_only_browsers_to_console(client):
    assert (await client.get("/", Upgrade_Insecure_Requests="1")).headers["location"] == "console"
    assert b"riak_kv_wm_object" in (await client.get("/", Accept="text/html, */*; q=.2")).body


async def test_cross_site_request_gets_page_but_not_reports(client):
    assert (await client.get("/console", Sec_Fetch_Site="cross-site")).status == 200
    assert (await client.get("/admin/health", Sec_Fetch_Site="cross-site")).status == 403


async def test_csp_nonce_is_unique_per_response(client):
    policies = {(await client.get("/console")).headers["content-security-policy"] for _ in range(2)}
    assert len(policies) == 2


async def test_static_files_support_etag_and_reject_traversal(client):
    tag = (await client.get("/console/app/main.js")).headers["etag"]
    assert (await client.get("/console/app/main.js", If_None_Match=tag)).status == 304
    for path in ("../routes.py", "app/..%2Findex.html", "app/%00"):
        assert (await client.get(f"/console/{path}")).status == 404
