"""`dynamo cluster upgrade` asks for confirmation before an irreversible change."""

import asyncio

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.version import VERSION
from tests.unit.commands.responses import answers

PATH = "/admin/cluster/upgrade"


async def upgrade(node, *flags, typed="", level=LEVEL_MIN, level_max=LEVEL_MAX, obstacles=None):
    for method, at in (("GET", level), ("POST", level_max)):
        status = {"level": at, "level_max": level_max, "obstacles": obstacles or {}}
        answers(node, f"{method} {PATH}", status)
    words = ["cluster", "upgrade", *flags, "--node", node.url]
    done = await asyncio.to_thread(CliRunner().invoke, main, words, input=typed)
    return done, "POST" in [method for method, *_ in node.asked]


@pytest.mark.parametrize(
    ("flags", "typed", "agreed"), [((), "y\n", True), ((), "\n", False), (("--yes",), "", True)]
)
async def test_upgrade_warns_and_requires_confirmation(node, flags, typed, agreed):
    done, has_switched = await upgrade(node, *flags, typed=typed)
    assert "cannot be undone" in done.output
    assert (has_switched, done.exit_code) == (agreed, 0 if agreed else 1)


async def test_upgrade_reports_blocking_node(node):
    done, has_switched = await upgrade(node, "--yes", obstacles={"n3": "is down"})
    assert (has_switched, done.exit_code) == (False, 1)
    assert "n3 is down" in done.output


async def test_upgrade_is_idempotent(node):
    done, has_switched = await upgrade(node, level=LEVEL_MAX)
    assert (has_switched, done.exit_code) == (False, 0)


async def test_node_on_previous_release_is_not_reported_as_upgraded(node):
    done, _ = await upgrade(node, level_max=LEVEL_MIN)
    assert f"restart every node with {VERSION}" in done.stderr
