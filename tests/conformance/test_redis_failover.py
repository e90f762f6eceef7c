"""redis-py, configured as in the manual, fails over to another node."""

import re
import sys
from pathlib import Path

import pytest

from tests.conformance.redis.failover import outcomes, three_nodes

pytestmark = pytest.mark.cluster

MANUAL = (Path(__file__).parents[2] / "docs" / "redis/connecting.md").read_text()

WRITER = """
import sys, time, uuid
from redis import RedisError

nodes = [(host, int(port)) for host, port in (one.split(":") for one in sys.argv[1].split(","))]
{lines}
while True:
    try:
        store.set(key := uuid.uuid4().hex, 1)
        print("ok", key, flush=True)
    except RedisError as error:
        print(repr(error), flush=True)
    time.sleep(0.05)
"""


def redis_py():
    lines = re.search(r"```python\n(from redis.*?master_for.*?)```", MANUAL, re.DOTALL)[1]
    return [sys.executable, "-c", WRITER.format(lines=re.sub(r"\nnodes = .*", "", lines))]


@pytest.mark.parametrize(
    "faults", [("killed", "cut off"), pytest.param(("frozen",), marks=pytest.mark.thorough)]
)
async def test_redis_py_fails_over_within_10_s_without_losing_writes(tmp_path, faults):
    async with three_nodes(tmp_path) as nodes:
        for fault in faults:
            ((pause_s, lost, writer),) = await outcomes(nodes, fault, [redis_py()])
            assert pause_s < 10, (fault, writer.errors)
            assert lost == []
