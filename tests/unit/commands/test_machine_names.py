"""`machine:NAME` in `dynamo cluster change` and `dynamo remove`."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.rebalancing.report import preview_of, rebalance_status_of
from dynamo.core.rebalancing.transitions import founding_placement
from tests.unit.commands.responses import answers
from tests.unit.core.rebalancing.clusters import SEAT, TYPE, surveyed

SEATS = {node: SEAT._replace(machine=node[0]) for node in ("a", "a-2", "b", "b-2", "c", "c-2")}
PLACEMENT = founding_placement(SEATS, 8, {TYPE: 3}, born_ms=1)
WAITING = {
    node: {"seat": SEAT._replace(machine=node[0], state=PlacementRole.WAITS)}
    for node in ("d", "e", "e-2", "e-10")
}


async def run(node, line, silent=("c", "c-2"), removed=()):
    """The command's result, and its requests other than reads."""
    survey = surveyed(PLACEMENT, silent=silent, removed=removed, **WAITING)
    answers(node, "GET /admin/cluster", rebalance_status_of(survey))
    answers(node, "GET /stats", {"ring_num_partitions": 8})
    answers(node, "POST /admin/cluster/plans", preview_of("8f3a02c1", PLACEMENT, {}))
    for member in SEATS:
        node.says(f"DELETE /admin/members/{member}", status=204)
    words = [*line.split(), "--node", node.url]
    done = await asyncio.to_thread(CliRunner().invoke, main, words, "n\n", catch_exceptions=False)
    return done, [request for request in node.asked if request[0] != "GET"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--leave a", {"leave": ["a"]}),
        ("--leave machine:a,b", {"leave": ["a", "a-2", "b"]}),
        ("--leave machine:a --dead a-2", {"leave": ["a"], "dead": ["a-2"]}),
        ("--dead machine:c --join machine:d", {"dead": ["c", "c-2"], "join": ["d"]}),
        ("--replace machine:a=machine:d", {"replace": {"a": "d"}, "leave": ["a-2"]}),
        ("--replace machine:c=machine:d", {"replace": {"c": "d"}, "dead": ["c-2"]}),
        ("--replace machine:c=machine:e", {"replace": {"c": "e", "c-2": "e-2"}, "join": ["e-10"]}),
        ("--weight a=3,machine:a=2", {"weight": {"a": 3, "a-2": 2}}),
        ("--join machine:d --zone machine:d=x", {"join": ["d"], "zone": {"d": "x"}}),
    ],
)
async def test_change_expands_machines(node, options, expected):
    _, [(*_, body)] = await run(node, f"cluster change {options}")
    assert {option: value for option, value in json.loads(body).items() if value} == expected


@pytest.mark.parametrize(
    "line",
    [
        "cluster change --leave machine:",
        "cluster change --leave machine:\udcff",
        "cluster change --leave machine:a-2",
        "cluster change --leave machine:d",
        "cluster change --replace machine:a=machine:c",
        "cluster change --replace machine:a=e",
        "cluster change --replace a=machine:e",
        "remove --yes machine:\udcff",
        "remove --yes machine:d",
        "remove machine:c",
    ],
)
async def test_invalid_or_unconfirmed_command_changes_nothing(node, line):
    done, requests = await run(node, line)
    assert done.exit_code != 0
    assert not requests


@pytest.mark.parametrize(
    ("arguments", "state", "expected"),
    [
        ("c", {}, ["c"]),
        ("machine:c", {}, ["c", "c-2"]),
        ("machine:c", {"removed": ["c"]}, ["c-2"]),
        ("machine:c", {"silent": ["c"]}, []),
        ("machine:c --force", {"silent": ["c"]}, ["c", "c-2"]),
    ],
)
async def test_remove_covers_whole_machine_or_nothing(node, arguments, state, expected):
    done, requests = await run(node, f"remove --yes {arguments}", **state)
    assert [path.rpartition("/")[2] for _, path, *_ in requests] == expected
    assert done.exit_code == (0 if expected else 1)


async def test_remove_counts_last_replicas_of_all_nodes(node):
    done, _ = await run(node, "remove machine:c", removed=["a", "a-2", "b", "b-2"])
    assert " 8 partitions" in done.stderr
