"""`dynamo get --clocks`, with the reports of a real node."""

import pytest

from dynamo.core.ids import Bucket
from tests.support.http_client import serving_client
from tests.unit.commands.reporting import run, words
from tests.unit.http.nodes import running

K = "/buckets/b/keys/k"
CLOCKS = f"/admin/clocks/types/default{K}"


@pytest.mark.parametrize(
    ("keeps_siblings", "writes", "status", "rows"),
    [
        (True, [], 4, []),
        (True, [b"milk"], 0, [["milk", "n1:1"]]),
        (True, [b"milk", b"a\nb"], 3, [["milk", "n1:1"], ['"a\\nb"', "n1:2"]]),
        (True, [b"milk", None], 4, [["(tombstone)", "n1:2"]]),
        (False, [b"milk", b"tea"], 0, [["tea", "n1:2"]]),
    ],
)
async def test_clocks_shows_dot_of_each_sibling(node, keeps_siblings, writes, status, rows):
    async with running() as real, serving_client(real) as client:
        await real.bucket_properties.change(
            Bucket(b"default", b"b"), {"allow_mult": keeps_siblings}
        )
        for body in writes:
            await (client.put(K, body) if body else client.ask("DELETE", K))
        node.says(f"GET {CLOCKS}", body=(await client.get(CLOCKS)).body)
        assert (await client.get(f"{CLOCKS}?r=9")).status == 400
    done = await run("get b k --clocks --strict -r 1", node.url)
    assert (done.exit_code, words(done)[1 : 1 + len(rows)]) == (status, rows)
    assert " \n" not in done.stdout
    assert (f"[n1:{len(writes)}]" in done.stdout) is bool(writes)
    assert {*node.asked[0][2].split("&")} >= {"r=1", "sloppy_quorum=false"}
