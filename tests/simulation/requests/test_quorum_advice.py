"""A request that follows a quorum error's advice succeeds, if the same nodes are reachable."""

import asyncio
import json
import re
from itertools import product
from urllib.parse import parse_qsl, urlencode

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = pytest.mark.simulation

BUCKETS = {
    "plain": {},
    "latest": {"allow_mult": False},
    "strict": {"sloppy_quorum": False},
    "primaries": {"pr": 2, "pw": 3},
    "durable": {"dw": "all"},
    "confirmed": {"node_confirms": 3},
    "deletes": {"rw": 1, "r": 3, "w": 3, "dw": 2},
    "found": {"notfound_ok": False, "r": 3},
}
COUNTERS = {
    f"{name}-counters": {**properties, "datatype": "counter"}
    for name, properties in BUCKETS.items()
    if name != "latest"
}
TYPES = {**BUCKETS, **COUNTERS, "consistent": {"consistent": True}}
OBJECT_REQUESTS = [
    ("GET", "keys/KEY", "", {}, ""),
    ("GET", "keys/KEY", "r=all&pr=all", {}, ""),
    ("PUT", "keys/KEY", "", {}, "1"),
    ("PUT", "keys/KEY", "w=3&dw=3&sloppy_quorum=false", {}, "1"),
    ("PUT", "keys/KEY", "sloppy_condition=true", {"If-None-Match": "*"}, "1"),
    ("POST", "keys", "", {}, "1"),
    ("POST", "keys/KEY/touch", "ttl_s=900", {}, ""),
    ("DELETE", "keys/KEY", "", {}, ""),
    ("DELETE", "keys/KEY", "rw=3", {}, ""),
    ("DELETE", "keys/KEY", "sloppy_condition=true", {"If-None-Match": '"other"'}, ""),
    ("POST", "bulk/get", "", {}, '{"keys":["KEY"]}'),
    ("POST", "bulk/put", "", {}, '{"keys":[{"key":"KEY","value":"1"}]}'),
    ("POST", "bulk/delete", "", {}, '{"keys":["KEY"]}'),
    ("GET", "index/f_bin/KEY", "", {}, ""),
]
COUNTER_REQUESTS = [
    ("GET", "datatypes/KEY", "", {}, ""),
    ("POST", "datatypes/KEY", "", {}, "1"),
    ("POST", "datatypes/KEY", "returnbody=true&r=3", {}, "1"),
]
CASES = [
    *product([*BUCKETS, "consistent", "default"], OBJECT_REQUESTS),
    *product(COUNTERS, COUNTER_REQUESTS),
]
WEAKEST = "r=1&w=1&dw=1&pr=0&pw=0&node_confirms=0"


async def send(ports, case, key, overrides=""):
    """The status and the explanation of a request through n1."""
    bucket_type, (method, resource, query, headers, body) = case
    merged = urlencode(dict(parse_qsl(f"{query}&{overrides}")))
    path = f"/types/{bucket_type}/buckets/b/{resource.replace('KEY', key)}?{merged}"
    headers = {"Content-Type": "application/json", **headers}
    reply = await ports.ask("n1", method, path, headers, body.replace("KEY", key).encode())
    if resource.startswith("bulk") and reply.status == 200:
        [result] = json.loads(reply.body)["results"]
        return result["status"], result.get("explanation", "")
    return reply.status, reply.headers.get("x-dynamo-explanation", reply.body.decode())


@pytest.mark.parametrize(
    ("machines", "side", "unit"),
    [
        ("abc", 1, "node"),
        ("abcde", 1, "node"),
        ("abcde", 2, "node"),
        ("aaabc", 3, "node"),
        ("aaabc", 3, "machine"),
    ],
)
def test_advice_works_and_is_omitted_only_if_no_quorum_would(machines, side, unit):
    async def scenario(world):
        for name, machine in zip(world.names, machines, strict=True):
            world.machines[name].settings = {"machine": machine}
        await world.start_all()
        await asyncio.sleep(2)
        ports = HttpPorts(world)
        for number, (bucket_type, _) in enumerate(CASES):
            write = COUNTER_REQUESTS[1] if bucket_type in COUNTERS else OBJECT_REQUESTS[2]
            await send(ports, (bucket_type, write), f"old{number}")
        split(world, world.names[:side], world.names[side:], Cut.REFUSE)
        await asyncio.sleep(8)
        followed = 0
        for (number, case), age in product(enumerate(CASES), ("old", "new")):
            key = f"{age}{number}"
            status, explanation = await send(ports, case, key)
            assert status < 300 or status in (404, 412, 503), case
            if status != 503:
                continue
            for advice in re.findall(r"\w+=[\w=&]+", explanation):
                status, again = await send(ports, case, key, advice)
                assert status in (200, 201, 204, 404, 412), (case, key, explanation, again)
                followed += 1
            # These may succeed by chance: the node knows neither the key nor who has it.
            bucket_type, (_, resource, *_) = case
            is_touch = resource.endswith("touch")
            is_uncertain = resource == "keys" or (is_touch and bucket_type == "found")
            if "weaker" not in explanation and not is_uncertain:
                status, _ = await send(ports, case, key, WEAKEST)
                is_failed_touch = is_touch and status == 404
                assert status in (400, 503) or is_failed_touch, (case, key, explanation)
        assert followed > 20

    cluster = ClusterConfig(bucket_types=TYPES, quorum_unit=unit)
    nodes = len(machines)
    in_world(1, WorldOptions(nodes=nodes, seeds=nodes, partitions=8, cluster=cluster), scenario)
