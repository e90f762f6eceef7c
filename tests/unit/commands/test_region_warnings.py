"""The warnings of `dynamo region`."""

import json

import pytest

from tests.unit.commands.running import run

SHARE = {"bucket_type": "t", "bucket": "", "among": ["eu", "us"], "claims": "", "stage": "serving"}


@pytest.mark.parametrize("others", [[], ["us"]])
async def test_different_delete_policies_cause_warning(node, others):
    report = {"name": "eu", "shares": [SHARE | {"other_deletes": others}]}
    node.reports("/admin/regions", report)
    node.says("POST /admin/regions/share", body=json.dumps(report).encode())
    for command in (["status"], ["share", "--type", "t", "--among", "eu,us"]):
        done = await run(node, "region", *command)
        assert (done.exit_code, "the same --deletes" in done.stderr) == (0, bool(others))
