"""Requests, warnings and output of `dynamo remove`."""

import asyncio

import msgspec
import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.core.rebalancing.report import rebalance_status_of
from tests.unit.core.rebalancing.clusters import initial_placement, surveyed


def says_status(node, survey):
    node.reports("/admin/cluster", msgspec.to_builtins(rebalance_status_of(survey)))
    node.reports("/stats", {"ring_num_partitions": len(survey.placement.replicas)})


async def removed(node, *options):
    node.says("DELETE /admin/members/n4", status=204)
    words = ["remove", "n4", *options, "--node", node.url]
    done = await asyncio.to_thread(CliRunner().invoke, main, words, "n\n", catch_exceptions=False)
    return done, any(method == "DELETE" for method, *_ in node.asked)


@pytest.mark.parametrize("options", [("--accept-loss",), ("--yes",), ("--yes", "--accept-loss")])
@pytest.mark.parametrize(("n", "gone"), [(1, []), (3, ["n2", "n3"])])
async def test_remove_loses_keys_only_if_the_loss_is_accepted(node, options, n, gone):
    placement = initial_placement(4, n=n)
    says_status(node, surveyed(placement, silent=["n4"], removed=gone))
    done, is_removed = await removed(node, *options)
    assert " 8 partitions" in done.stderr
    assert is_removed == (len(options) == 2)
    assert is_removed == any(query.startswith("force=true") for _, _, query, _ in node.asked)


@pytest.mark.parametrize("is_known", [True, False])
async def test_removal_without_data_loss_warns_only_if_status_is_unknown(node, is_known):
    if is_known:
        says_status(node, surveyed(initial_placement(5), silent=["n4"], removed=["n3"]))
    done, is_removed = await removed(node, "--yes")
    assert (done.exit_code, is_removed, not done.stderr) == (0, True, is_known)


async def test_remove_warns_if_fewer_than_n_val_members_remain(node):
    says_status(node, surveyed(initial_placement(4), silent=["n4"], removed=["n3"]))
    done, is_removed = await removed(node)
    assert "2 members will remain, fewer than n_val" in done.stderr
    assert not is_removed


async def test_remove_sends_request_and_prints_result(node):
    done, _ = await removed(node, "--force", "--yes")
    method, path, query, _ = node.asked[-1]
    assert (method, path) == ("DELETE", "/admin/members/n4")
    assert query.startswith("force=true")
    assert "removed n4" in done.stdout
