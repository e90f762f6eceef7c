"""Requests, output and exit status of `dynamo bucket-type`."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from dynamo.cli import main
from dynamo.commands.printing import ExitStatus
from tests.unit.commands.asked import FakeNode

CARTS = "/admin/bucket-types/carts"
STATUS = {
    "name": "carts",
    "active": False,
    "created": True,
    "unaware": {},
    "props": {"n_val": 5, "allow_mult": True, "precommit": [], "r": "quorum"},
}


async def run(node: FakeNode, command: str, *arguments: str) -> Result:
    """Run the command in a thread, because it runs an event loop of its own."""
    words = ["bucket-type", command, "--node", node.url, *arguments]
    return await asyncio.to_thread(CliRunner().invoke, main, words)


@pytest.mark.parametrize("given", ['{"props":{"n_val":5}}', '{"n_val": 5}'])
async def test_create_accepts_wrapped_or_bare_properties(node: FakeNode, given: str) -> None:
    node.says(f"PUT {CARTS}", status=204)
    done = await run(node, "create", "carts", given)
    assert done.output.startswith("carts created; ")
    assert done.exit_code == 0
    assert json.loads(node.asked[0][3]) == {"props": {"n_val": 5}}


async def test_remove_reports_success_or_the_cause_of_a_refusal(node: FakeNode) -> None:
    node.says(f"DELETE {CARTS}", status=204)
    assert (await run(node, "remove", "carts")).output == "carts removed\n"
    node.says(f"DELETE {CARTS}", status=409, body=b"bucket type carts has keys")
    refused = await run(node, "remove", "carts")
    assert (refused.exit_code, "has keys" in refused.stderr) == (1, True)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_create_reads_properties_from_file(
    node: FakeNode, tmp_path: Path, encoding: str
) -> None:
    file = tmp_path / "carts.json"
    file.write_bytes('{\r\n  "props": {"n_val": 5}\r\n}\r\n'.encode(encoding))
    node.says(f"PUT {CARTS}", status=204)
    assert (await run(node, "create", "carts", f"@{file}")).exit_code == 0
    assert json.loads(node.asked[0][3]) == {"props": {"n_val": 5}}


@pytest.mark.parametrize("content", [None, b'{"n_val": 5, "note": "\xe9"}', b""])
async def test_invalid_properties_file_is_usage_error(
    node: FakeNode, tmp_path: Path, content: bytes | None
) -> None:
    if content is not None:
        (tmp_path / "carts.json").write_bytes(content)
    done = await run(node, "create", "carts", f"@{tmp_path}/carts.json")
    assert done.exit_code == 2
    assert "carts.json" in done.output
    assert node.asked == []


async def test_create_accepts_special_name_without_properties(node: FakeNode) -> None:
    node.says("PUT /admin/bucket-types/a/ü", status=204)
    assert (await run(node, "create", "a/ü")).exit_code == 0
    assert json.loads(node.asked[0][3]) == {"props": {}}


@pytest.mark.parametrize("given", ["x", "[1]", '"props"', "[" * 100_000])
async def test_invalid_properties_are_usage_error(node: FakeNode, given: str) -> None:
    for command in ("create", "update"):
        done = await run(node, command, "carts", given)
        assert done.exit_code == 2
    assert node.asked == []


@pytest.mark.parametrize("given", ['{"props":[1]}', '{"props":{"n_val":3},"other":1}'])
async def test_malformed_props_wrapper_is_usage_error(node: FakeNode, given: str) -> None:
    done = await run(node, "create", "carts", given)
    assert done.exit_code == 2
    assert '"props"' in done.output
    assert node.asked == []


@pytest.mark.parametrize(
    ("command", "request_"), [("create", CARTS), ("update", "/types/carts/props")]
)
async def test_allow_unknown_is_passed_to_the_node(
    node: FakeNode, command: str, request_: str
) -> None:
    node.says(f"PUT {request_}", status=204)
    node.says(f"PUT {request_}?allow_unknown=true", status=204)
    for options in ((), ("--allow-unknown",)):
        assert (await run(node, command, *options, "carts", '{"team":1}')).exit_code == 0
    assert ["allow_unknown=true" in str(request) for request in node.asked] == [False, True]


@pytest.mark.parametrize(
    ("command", "request_", "body"),
    [
        ("create", CARTS, b"carts cannot be created: w: x; n_val: not_integer"),
        ("update", "/types/carts/props", b'{"w":"x","n_val":"not_integer"}'),
    ],
)
async def test_riak_error_codes_are_explained(
    node: FakeNode, command: str, request_: str, body: bytes
) -> None:
    node.says(f"PUT {request_}", status=400, body=body)
    done = await run(node, command, "carts", '{"n_val":"x"}')
    assert "not_integer" in done.stderr
    assert "an integer between 1 and 64" in done.stderr


@pytest.mark.parametrize("command", ["create", "activate", "status", "update"])
@pytest.mark.parametrize("name", ["", ".", "..", "a\nb", "\udcff\udcfe"])
async def test_invalid_type_name_is_usage_error(node: FakeNode, command: str, name: str) -> None:
    done = await run(node, command, name, *(["{}"] if command == "update" else []))
    assert done.exit_code == 2
    assert node.asked == []


async def test_server_error_is_printed_without_status_code(node: FakeNode) -> None:
    node.says(f"PUT {CARTS}", status=400, body=b"carts is active already\n")
    done = await run(node, "create", "carts")
    assert (done.exit_code, done.output) == (1, "Error: carts is active already\n")


async def test_activate_reports_whether_type_was_already_active(node) -> None:
    outputs = set()
    for was_active in (False, True):
        body = json.dumps({"name": "carts", "was_active": was_active}).encode()
        node.says(f"POST {CARTS}/activate", body=body)
        done = await run(node, "activate", "carts")
        assert done.exit_code == 0
        outputs.add(done.output)
    assert len(outputs) == 2


@pytest.mark.parametrize(
    ("changes", "facts", "status"),
    [
        ({"active": True}, [], ExitStatus.DONE),
        ({}, [], ExitStatus.DONE),
        (
            {"unaware": {"n3": "gone", "n2": "slow"}},
            ["n2 (slow)", "n3 (gone)"],
            ExitStatus.UNSETTLED,
        ),
        ({"created": False}, ["settings"], ExitStatus.UNSETTLED),
    ],
)
async def test_status_prints_state_and_properties(node, changes, facts, status) -> None:
    node.reports(CARTS, STATUS | changes)
    done = await run(node, "status", "carts")
    assert done.exit_code == status
    first, *others = done.output.splitlines()
    assert all(fact in first for fact in ["carts", *facts])
    assert others == [
        "",
        "allow_mult: true",
        "n_val: 5",
        "precommit: []",
        'r: "quorum"',
    ]
    as_json = await run(node, "status", "--json", "carts")
    assert json.loads(as_json.output) == STATUS | changes


async def test_status_of_unknown_type_exits_with_not_found(node: FakeNode) -> None:
    assert (await run(node, "status", "carts")).exit_code == ExitStatus.NOT_FOUND


async def test_list_prints_types_and_activation_state(node: FakeNode) -> None:
    types = [{"name": "default", "active": True}, {"name": "n5", "active": False}]
    node.reports("/admin/bucket-types", {"types": types})
    assert (await run(node, "list")).output == "default (active)\nn5 (not active)\n"
    assert json.loads((await run(node, "list", "--json")).output) == {"types": types}


@pytest.mark.parametrize(
    ("body", "fact"),
    [
        (b'{"n_val":"odd","r":"x"}', "n_val: odd; r: x"),
        (b'"not_active"', "activate"),
        (b"something else\n", "something else"),
    ],
)
async def test_rejected_update_prints_reason(node, body, fact) -> None:
    node.says("PUT /types/carts/props", status=400, body=body)
    done = await run(node, "update", "carts", '{"n_val":"x"}')
    assert done.exit_code == 1
    assert fact in done.output


async def test_update_changes_active_type(node: FakeNode) -> None:
    node.says("PUT /types/carts/props", status=204)
    done = await run(node, "update", "carts", '{"props":{"r":1}}')
    assert (done.exit_code, done.output) == (0, "carts updated\n")
    assert json.loads(node.asked[0][3]) == {"props": {"r": 1}}
