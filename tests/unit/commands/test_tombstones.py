"""Output of `dynamo tombstones`."""

import json

from tests.unit.commands.reporting import knows, run, words

TOMBSTONES = {
    "node": "n1",
    "held": 9,
    "owned": 6,
    "oldest_ms": 1,
    "settling_s_max": 68.2,
    "waits": [
        {
            "reason": "n2 cannot be reached",
            "count": 4,
            "keys": [
                {"bucket_type": "default", "bucket": "b", "key": "[red]\udcff"},
                {"bucket_type": "default", "bucket": "b", "key": "other"},
            ],
        },
        {"reason": "settling", "count": 2, "keys": []},
    ],
}


async def test_tombstones_are_listed_by_node_and_reason(node):
    expired = {"keys": 12, "bytes": 900, "obstacle": "n2 cannot be reached"}
    each = {"n1": TOMBSTONES | {"expired": expired}, "n2": None, "n3": TOMBSTONES | {"waits": []}}
    knows(node, 3)
    node.reports("/admin/each/tombstones", each)
    done = await run("tombstones", node.url)
    assert [" ".join(line) for line in words(done)[1:]] == [
        "n1 9 6 4 n2 cannot be reached default/b/[red]\\udcff",
        "2 settling, 68 s at most",
        "12 expired; n2 cannot be reached",
        "n2 no response",
        "n3 9 6",
    ]
    assert (done.exit_code, done.stderr) == (0, "")
    assert json.loads((await run("tombstones --json", node.url)).stdout) == each
