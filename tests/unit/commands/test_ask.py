"""Output and exit status of the commands for one key."""

import asyncio
import json
import sys
import warnings
from urllib.parse import parse_qs

import pytest
from aiohttp.test_utils import unused_port
from click.testing import CliRunner
from rich.console import Console

from dynamo.cli import main
from dynamo.client.errors import BadAnswer
from dynamo.commands.key_requests import delete, get, locate, put
from dynamo.commands.printing import ExitStatus
from dynamo.errors import BadRequest, QuorumError
from tests.unit.commands.asked import NOT_FOUND, FakeNode, printed
from tests.unit.commands.responses import CONTEXT, SIBLINGS, TWO, VALUE
from tests.unit.commands.running import run

SHOWN = {"X-Riak-Vclock": CONTEXT, "Content-Type": "text/plain"}


async def test_get_prints_value_byte_for_byte(
    node: FakeNode, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    node.says(VALUE, body=b"\xff\x00red", headers=SHOWN)
    assert await get(node.target(), r=None, as_json=False) is ExitStatus.DONE
    assert capfdbinary.readouterr().out == b"\xff\x00red"


async def test_get_appends_newline_on_terminal(
    node: FakeNode, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    node.says(VALUE, body=b"red", headers=SHOWN)
    await get(node.target(), r=None, as_json=False)
    assert capsys.readouterr().out == "red\n"


async def test_get_sends_read_quorum(node: FakeNode) -> None:
    node.says(VALUE, body=b"red", headers=SHOWN)
    await get(node.target(), r="all", as_json=True)
    assert "r=all" in node.asked[0][2].split("&")


async def test_get_returns_not_found_for_missing_key(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await get(node.target(), r=None, as_json=False) is ExitStatus.NOT_FOUND
    assert capsys.readouterr() == ("", "not found\n")


async def test_get_reports_a_miss_without_a_primary_only_on_request(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    status, body, headers = NOT_FOUND
    headers = {**headers, "X-Dynamo-Primaries": "0"}
    node.says(VALUE, status=status, body=body, headers=headers)
    with pytest.raises(QuorumError, match="--allow-partial"):
        await get(node.target(), r=None, as_json=False)
    status = await get(node.target(), r=None, as_json=False, allow_partial=True)
    assert status is ExitStatus.NOT_FOUND
    first, second = capsys.readouterr().err.splitlines()
    assert first == "not found"
    assert "only stand-ins" in second
    await get(node.target(), r=None, as_json=True, allow_partial=True)
    assert json.loads(capsys.readouterr().out)["reached_primary"] is False


async def test_get_prints_all_siblings_and_resolution_command(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    node.says("GET /buckets/b/keys/a key", status=300, body=TWO, headers=SIBLINGS)
    assert await get(node.target("a key"), r=None, as_json=False) is ExitStatus.SIBLINGS
    assert capsys.readouterr().out.splitlines() == [
        "--- sibling 1 of 2: text/plain, 3 bytes",
        "red",
        "--- sibling 2 of 2: text/plain, 5 bytes",
        "green",
        "--- 2 concurrent writes; a write with this context replaces them:",
        f"dynamo put --keep-attributes --context {CONTEXT} b 'a key' VALUE",
    ]


async def test_get_json_includes_complete_siblings(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    node.says(VALUE, status=300, body=TWO.replace(b"red", b"\xff"), headers=SIBLINGS)
    assert await get(node.target(), r=None, as_json=True) is ExitStatus.SIBLINGS
    assert json.loads(capsys.readouterr().out) == {
        "context": CONTEXT,
        "reached_primary": True,
        "siblings": [
            {"content_type": "text/plain", "deleted": False, "meta": {}, "body_base64": "/w=="},
            {
                "content_type": "text/plain",
                "deleted": False,
                "meta": {"who": "me"},
                "body": "green",
            },
        ],
    }


async def test_put_sends_context_and_content_type(node: FakeNode) -> None:
    node.says("POST /buckets/b/keys/k", status=204)
    outcome = await put(node.target(), b"red", content_type="text/x", context=CONTEXT, w=2)
    assert outcome is ExitStatus.DONE
    (method, path, query, body) = node.asked[0]
    assert (method, path, body) == ("POST", "/buckets/b/keys/k", b"red")
    assert {"w=2", "dw=2"} <= set(query.split("&"))
    assert node.headers[0]["x-riak-vclock"] == CONTEXT
    assert node.headers[0]["content-type"] == "text/x"


async def test_invalid_context_is_rejected_before_sending(node: FakeNode) -> None:
    with pytest.raises(BadRequest):
        await put(node.target(), b"red", content_type="text/x", context="!", w=None)
    with pytest.raises(BadRequest):
        await delete(node.target(), context="!", r=None, w=None)
    assert node.asked == []


async def test_delete_reports_whether_key_existed(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await delete(node.target(), context=None, r=None, w=None) is ExitStatus.NOT_FOUND
    assert capsys.readouterr().err == "not found\n"
    node.says("POST /buckets/b/keys/k/delete", status=204)
    assert await delete(node.target(), context=None, r=None, w=None) is ExitStatus.DONE


async def test_delete_sends_quorums(node: FakeNode) -> None:
    await delete(node.target(), context=None, r="one", w=1)
    assert {"r=one", "w=1", "dw=1"} <= set(node.asked[0][2].split("&"))


async def test_get_marks_deleted_sibling(
    node: FakeNode, capsys: pytest.CaptureFixture[str]
) -> None:
    deleted = TWO.replace(b"X-Riak-Meta-who: me", b"X-Riak-Deleted: true").replace(b"green", b"")
    node.says(VALUE, status=300, body=deleted, headers=SIBLINGS)
    assert await get(node.target(), r=None, as_json=False) is ExitStatus.SIBLINGS
    assert "--- sibling 2 of 2: deleted" in capsys.readouterr().out.splitlines()


RECEIPT = (
    '{"write":{"coordinator":"n1","forwarded_by":"n5","version":"00ff","met_ms":1.5,"replicas":['
    '{"node":"n1","answer":"stored","ms":1.25},'
    '{"node":"n2","answer":"no answer","reason":"n2 did not answer in time","ms":2000},'
    '{"node":"n4","stands_in_for":"n2","answer":"stored","ms":2001}],'
    '"hints":[{"node":"n1","stands_in_for":"n3","answer":"stored","ms":2}]}}'
)


async def test_trace_prints_one_row_per_replica(node: FakeNode, console: Console) -> None:
    node.says("POST /buckets/b/keys/k", status=204, headers={"X-Dynamo-Replicas": RECEIPT})
    await put(node.target(), b"x", content_type="a/b", context=None, w=None, trace=console)
    assert "trace=true" in node.asked[0][2].split("&")
    head, _, *rows = [" ".join(row) for row in printed(console)]
    assert head == "write coordinated by n1 for n5, quorum met after 1.5 ms"
    assert rows == [
        "n1 primary stored 00ff 1.25",
        "n2 primary no answer: n2 did not answer in time 2000",
        "n4 stand-in for n2 stored 00ff 2001",
        "n1 hint for n3 stored 00ff 2",
    ]


async def test_failed_request_prints_trace(node: FakeNode, console: Console) -> None:
    receipt = '{"read":{"coordinator":"n1","replicas":[{"node":"n1","answer":"missing","ms":1}]}}'
    headers = {"X-Dynamo-Replicas": receipt}
    node.says(
        VALUE,
        status=503,
        body=b"R-value unsatisfied: 1/2\n",
        code="quorum-not-met",
        headers=headers,
    )
    with pytest.raises(QuorumError):
        await get(node.target(), r=None, as_json=False, trace=console)
    assert " ".join(printed(console)[0]) == "read coordinated by n1, quorum not met"


async def test_malformed_trace_is_ignored(node: FakeNode, console: Console) -> None:
    node.says("POST /buckets/b/keys/k/delete", status=204, headers={"X-Dynamo-Replicas": "["})
    outcome = await delete(node.target(), context=None, r=None, w=None, trace=console)
    assert outcome is ExitStatus.DONE
    assert printed(console) == []


def holder(node: str, peer_status: str = "up") -> dict[str, str]:
    return {"node": node, "http": f"{node}:8098", "opinion": peer_status}


LOCATED = {
    "partition": 17,
    "primaries": [holder("n2"), holder("n3", "suspect")],
    "stand_ins": [holder("n1")],
}


async def test_locate_lists_primaries_before_stand_ins(node: FakeNode, console: Console) -> None:
    node.reports("/admin/locate/types/default/buckets/b/keys/k", LOCATED)
    assert await locate(node.target(), console, as_json=False) is ExitStatus.DONE
    first, _, *rows = printed(console)
    assert first == ["partition", "17"]
    assert rows == [
        ["n2", "primary", "n2:8098", "up"],
        ["n3", "primary", "n3:8098", "suspect"],
        ["n1", "stand-in", "n1:8098", "up"],
    ]


async def test_locate_json_is_passed_through(
    node: FakeNode, console: Console, capsys: pytest.CaptureFixture[str]
) -> None:
    node.reports("/admin/locate/types/default/buckets/b/keys/k", LOCATED)
    await locate(node.target(), console, as_json=True)
    assert json.loads(capsys.readouterr().out) == LOCATED


async def test_locate_raises_on_malformed_report(node: FakeNode, console: Console) -> None:
    node.reports("/admin/locate/types/default/buckets/b/keys/k", {"partition": "x"})
    with pytest.raises(BadAnswer):
        await locate(node.target(), console, as_json=False)


async def test_failed_get_reports_cause_and_unreachable_nodes(node: FakeNode) -> None:
    node.says(VALUE, status=503, body=b"R-value unsatisfied: 1/2\n", code="quorum-not-met")
    dead = [f"http://127.0.0.1:{unused_port()}" for _ in range(2)]
    words = ["get", "--node", ",".join([node.url, *dead]), "b", "k"]
    done = await asyncio.to_thread(CliRunner().invoke, main, words)
    assert done.exit_code == 1
    first, *others = done.stderr.splitlines()
    assert first == "Error: too few replicas responded (R-value unsatisfied: 1/2)"
    assert [url in line for url, line in zip(dead, others, strict=True)] == [True, True]


@pytest.mark.parametrize(("given", "ttl_s"), [("90", 90), ("1.5s", 1.5), ("30m", 1800), ("0", 0)])
async def test_put_and_touch_accept_ttl(node, given, ttl_s):
    for request in ("POST /buckets/b/keys/k", "POST /buckets/b/keys/k/touch"):
        node.says(request, status=204, headers={"X-Dynamo-TTL": "1"})
    assert (await run(node, "put", "b", "k", "v", "--ttl", given)).exit_code == 0
    assert (await run(node, "touch", "b", "k", "--ttl", given)).exit_code == 0
    assert [float(parse_qs(asked[2])["ttl_s"][0]) for asked in node.asked] == [ttl_s] * 2
    assert (
        await run(node, "touch", "b", "other", "--ttl", given)
    ).exit_code == ExitStatus.NOT_FOUND


@pytest.mark.parametrize("given", ["-1", "nan", "soon", "1w", ""])
async def test_invalid_ttl_is_usage_error(node, given):
    assert (await run(node, "put", "b", "k", "v", "--ttl", given)).exit_code == 2


@pytest.mark.parametrize(
    ("ttl_s", "expected"), [("0.25", "0.2 s"), ("1799.9", "29 min 59 s"), ("90000", "1 d 1 h")]
)
async def test_get_prints_remaining_ttl_to_stderr(node, ttl_s, expected):
    node.says(VALUE, body=b"red", headers=SHOWN | {"X-Dynamo-TTL": ttl_s})
    done = await run(node, "get", "b", "k")
    assert (done.stdout, done.stderr) == ("red", f"expires in {expected}\n")
    (sibling,) = json.loads((await run(node, "get", "b", "k", "--json")).stdout)["siblings"]
    assert sibling["ttl_s"] == float(ttl_s)


@pytest.mark.parametrize(
    ("words", "header", "sent"),
    [
        (["put", "b", "k", "v", "--if-absent"], "if-none-match", "*"),
        (["put", "b", "k", "v", "--if-match", "a1"], "if-match", '"a1"'),
        (["put", "b", "k", "v", "--if-match", '"a1"'], "if-match", '"a1"'),
        (["delete", "b", "k", "--if-match", "a1"], "if-match", '"a1"'),
        (["delete", "b", "k", "--context", CONTEXT], "x-riak-vclock", CONTEXT),
    ],
)
@pytest.mark.parametrize(("status", "exit_code"), [(204, 0), (412, 7)])
async def test_failed_precondition_has_distinct_exit_code(
    node, words, header, sent, status, exit_code
):
    for path in ("k", "k/delete"):
        node.says(f"POST /buckets/b/keys/{path}", status=status)
    result = await run(node, *words)
    assert (result.exit_code, bool(result.stderr)) == (exit_code, status == 412)
    assert node.headers[-1][header] == sent


@pytest.mark.parametrize("action", ["ignore", "error"])
async def test_warning_header_is_printed_regardless_of_python_warning_filters(node, action):
    warnings.simplefilter(action, UserWarning)
    node.says("POST /buckets/b/keys/k", status=204, headers={"X-Dynamo-Warning": "ignored: x"})
    result = await run(node, "put", "b", "k", "v")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "", "Warning: ignored: x\n")


@pytest.mark.parametrize(
    ("words", "route"),
    [
        (["bucket", "update", "b", '{"n_val": 2}'], "PUT /buckets/b/props"),
        (["bucket", "flush", "b", "--yes"], "POST /buckets/b/flush"),
    ],
)
async def test_bucket_commands_print_the_warning_header(node, words, route):
    node.says(route, status=204, headers={"X-Dynamo-Warning": "ignored: x"})
    result = await run(node, *words)
    assert (result.exit_code, result.stderr) == (0, "Warning: ignored: x\n")


async def test_put_rejects_multiple_conditions(node):
    result = await run(node, "put", "b", "k", "v", "--if-absent", "--if-match", "a1")
    assert (result.exit_code, node.asked) == (2, [])


async def test_get_json_includes_etag(node):
    node.says(VALUE, body=b"red", headers={**SHOWN, "ETag": '"a1"'})
    assert json.loads((await run(node, "get", "b", "k", "--json")).stdout)["etag"] == "a1"
