"""Access control for the report of bucket sizes."""

import json

from tests.unit.http.authenticated import ADMIN, front_end

PATH = "/admin/bucket-sizes"


async def test_report_has_only_the_buckets_that_the_caller_may_list():
    async with front_end() as opened:
        for bucket in ("b", "secret%FF"):
            await opened.client.put(f"/buckets/{bucket}/keys/k", **ADMIN)
        assert await opened.status("GET", PATH, await opened.user(("riak_kv.list_buckets",))) == 403
        for grant, expected in [
            (("riak_kv.get",), set()),
            (("riak_kv.list_buckets", "redis"), set()),
            (("riak_kv.list_keys", "default", "b"), {"b"}),
            (("riak_kv.list_buckets", "default"), {"b", "secret\udcff"}),
        ]:
            login = await opened.user(("dynamo.observe",), grant)
            report = json.loads((await opened.client.get(PATH, **login)).body)
            assert {size["bucket"] for size in report["buckets"]} == expected
            assert report["withheld"] == 2 - len(expected)
