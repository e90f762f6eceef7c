"""Output and exit status of `dynamo divergence`."""

import json

from dynamo.commands.printing import ExitStatus
from tests.unit.commands.reporting import run, words

PRIMARIES = ["n1", "n2", "n3"]
DIVERGENCE = {
    "node": "n1",
    "equal": False,
    "keys_left_out": True,
    "partitions": [
        {"partition": 0, "n_val": 2, "primaries": ["n1", "n2"], "silent": [], "equal": True},
        {"partition": 1, "n_val": 2, "primaries": ["n2", "n1"], "silent": [], "equal": False},
        {"partition": 0, "n_val": 3, "primaries": PRIMARIES, "silent": ["n3"], "equal": True},
        {"partition": 1, "n_val": 3, "primaries": PRIMARIES, "silent": ["n3"], "equal": True},
    ],
    "keys": [
        {
            "bucket_type": "default",
            "bucket": "b",
            "key": "[k]\udcff",
            "partition": 1,
            "digests": {"n1": "00ff", "n2": None},
        }
    ],
}


async def test_divergence_lists_differences_and_exits_with_unsettled_status(node):
    node.reports("/admin/divergence", DIVERGENCE)
    done = await run("divergence --keys 7", node.url)
    assert done.exit_code == ExitStatus.UNSETTLED
    assert "keys_max=7" in node.asked[0][2].split("&")
    lines = words(done)
    assert lines[0][:3] == ["2", "partitions:", "1"]
    assert ["1", "2", "n1", "n2", "1"] in lines
    assert ["1", "default", "b", "[k]\\udcff", "n1:", "00ff", "n2:", "missing"] in lines
    assert lines[-1] == ["(more", "keys", "not", "shown)"]


async def test_unresponsive_node_is_listed_once(node):
    partitions = [
        {"partition": p, "n_val": n, "primaries": PRIMARIES[:n], "silent": ["n2"], "equal": True}
        for n in (2, 3)
        for p in range(256)
    ]
    node.reports("/admin/divergence", DIVERGENCE | {"partitions": partitions, "keys": []})
    done = await run("divergence --keys 7", node.url)
    assert done.exit_code == ExitStatus.UNSETTLED
    lines = words(done)
    assert lines[0][0] == "256"
    named = [line for line in lines if "n2," in line]
    assert len(named) == 1
    assert "256" in named[0]
    assert len(lines) < 5


async def test_divergence_succeeds_for_equal_replicas(node):
    equal = DIVERGENCE | {"equal": True, "partitions": [], "keys": [], "keys_left_out": False}
    node.reports("/admin/divergence", equal)
    done = await run("divergence", node.url)
    assert (done.exit_code, len(words(done))) == (ExitStatus.DONE, 1)
    assert json.loads((await run("divergence --json", node.url)).stdout) == equal
