"""Requests, output and exit status of `dynamo cluster`."""

import asyncio
import json
from dataclasses import replace

import msgspec
import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.client.errors import Denied, Unreachable
from dynamo.commands import cluster
from dynamo.commands.printing import ExitStatus
from dynamo.commands.rebalance_printing import format_duration
from dynamo.core.cluster.placement import PlacementRole, QuorumUnit
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.quorum_unit import with_quorum_unit
from dynamo.core.rebalancing.report import preview_of, rebalance_status_of
from dynamo.errors import NotReady
from tests.unit.commands.reporting import knows
from tests.unit.commands.responses import answers
from tests.unit.core.rebalancing.clusters import SEAT, finished, initial_placement, surveyed
from tests.unit.http.nodes import until

FOUR = initial_placement(4)
LEAVING = planned_placement(MembershipChanges(leave=["n4"]), surveyed(FOUR))
PREVIEW = preview_of("8f3a02c1", LEAVING, surveyed(FOUR).progress_by_node)
ASKS = {"seat": SEAT._replace(state=PlacementRole.WAITS)}

STATUS = "GET /admin/cluster"
PLANS, COMMIT, ABORT = (f"POST /admin/cluster/{what}" for what in ("plans", "commit", "abort"))


async def run(node, line):
    """Run the command in a thread, because it runs an event loop of its own."""
    words = ["cluster", *line.split(), "--node", node.url]
    return await asyncio.to_thread(CliRunner().invoke, main, words, catch_exceptions=False)


async def test_change_previews_all_options_in_one_plan(node):
    answers(node, PLANS, PREVIEW)
    line = "--leave a,b --leave c --join d --dead e --replace f=g --weight h=2 --zone i=x,j="
    done = await run(node, f"change {line} --accept-loss 3")
    [(*_, body)] = node.asked
    assert msgspec.json.decode(body, type=MembershipChanges) == MembershipChanges(
        leave=["a", "b", "c"],
        join=["d"],
        dead=["e"],
        replace={"f": "g"},
        weight={"h": 2},
        zone={"i": "x", "j": ""},
        accept_loss=3,
    )
    assert "24 of 96" in done.output
    assert "n4 leaving 1 24 0" in " ".join(done.output.split())
    assert f"dynamo cluster change --commit 8f3a02c1 --node {node.url}" in done.output


async def test_align_is_sent_only_if_requested(node):
    answers(node, PLANS, PREVIEW)
    await run(node, "change")
    await run(node, "change --align")
    assert [json.loads(body).get("align") for *_, body in node.asked] == [None, True]


async def test_change_commits_plan_by_id(node):
    answers(node, COMMIT, PREVIEW)
    done = await run(node, "change --commit 8f3a02c1 --json")
    assert json.loads(node.asked[0][3]) == {"plan": "8f3a02c1"}
    assert json.loads(done.output) == msgspec.to_builtins(PREVIEW)


async def test_quorum_unit_is_planned_and_committed_by_one_command(node):
    answers(node, PLANS, PREVIEW)
    answers(node, COMMIT, PREVIEW)
    assert (await run(node, "change --quorum-unit machine --leave n1")).exit_code == 2
    assert (await run(node, "change --quorum-unit machine")).exit_code == 0
    bodies = [json.loads(body) for *_, body in node.asked]
    assert bodies == [{"quorum_unit": "machine"}, {"plan": PREVIEW.plan}]


async def test_abort_cancels_rebalance(node):
    answers(node, ABORT, rebalance_status_of(surveyed(FOUR)))
    assert (await run(node, "abort")).exit_code == 0


@pytest.mark.parametrize(
    "line",
    [
        "change --replace n1",
        "change --replace n1=",
        "change --leave n1,",
        "change --leave \udcff",
        "change --zone n1=\udcff",
        "change --weight n1=heavy",
        "change --weight n1=99999999999999999999999",
        "change --zone n1=a --zone n1=b",
        "change --accept-loss -1",
        "change --commit 8f3a02c1 --leave n1",
        "status --wait-s nan",
    ],
)
async def test_usage_error_sends_no_request(node, line):
    assert (await run(node, line)).exit_code == 2
    assert not node.asked


@pytest.mark.parametrize(
    ("line", "request_"),
    [("change", PLANS), ("change --commit \udcff", COMMIT), ("status", STATUS), ("abort", ABORT)],
)
async def test_error_or_malformed_response_fails_command(node, line, request_):
    node.says(request_, status=400, body=b"14 partitions\n")
    done = await run(node, line)
    assert (done.exit_code, "14 partitions" in done.output) == (1, True)
    answers(node, request_, {"epoch": "one"})
    assert (await run(node, line)).exit_code == 1


async def test_status_reports_required_operator_actions(node):
    answers(
        node, STATUS, rebalance_status_of(surveyed(LEAVING, silent=["n3", "n4"], n5={}, n6=ASKS))
    )
    done = await run(node, "status")
    assert done.exit_code == 0
    for fact in "0 of 24", "n4 (24 partitions)", "remove n4", "no majority", "--join n6":
        assert fact in done.output


async def test_status_escapes_zone_names(node):
    answers(node, STATUS, rebalance_status_of(surveyed(initial_placement(2, ["[/b]", "\x1b[2J"]))))
    printed = (await run(node, "status")).output
    assert printed.count("[/b]") == 2
    assert "\x1b" not in printed


@pytest.mark.parametrize(
    ("survey", "exit_code"),
    [
        (surveyed(FOUR, silent=["n4"], n5=ASKS), ExitStatus.DONE),
        (surveyed(FOUR, n5={}), ExitStatus.UNSETTLED),
        (surveyed(FOUR, removed=["n4"]), ExitStatus.UNSETTLED),
        (surveyed(LEAVING), ExitStatus.UNSETTLED),
        (surveyed(finished(LEAVING)), ExitStatus.UNSETTLED),
    ],
)
async def test_status_wait_exit_code_reflects_pending_work(node, survey, exit_code):
    answers(node, STATUS, rebalance_status_of(survey))
    assert (await run(node, "status --wait-s 0")).exit_code == exit_code


async def test_status_wait_reports_pending_work_while_node_rebuilds(node):
    now = rebalance_status_of(surveyed(FOUR))
    nodes = [msgspec.structs.replace(one, refills=one.node == "n2") for one in now.nodes]
    answers(node, STATUS, msgspec.structs.replace(now, nodes=nodes))
    done = await run(node, "status --wait-s 0")
    assert (done.exit_code, "rebuilding" in done.stdout) == (ExitStatus.UNSETTLED, True)


async def test_status_wait_returns_when_rebalance_finishes(node, monkeypatch):
    monkeypatch.setattr(cluster, "POLL_S", 0.001)
    answers(node, STATUS, rebalance_status_of(surveyed(LEAVING)))
    waiting = asyncio.create_task(run(node, "status --wait-s 60"))
    await until(lambda: len(node.asked) > 1)
    answers(node, STATUS, rebalance_status_of(surveyed(FOUR)))
    assert (await waiting).exit_code == ExitStatus.DONE


def test_format_duration_rounds():
    assert [*map(format_duration, (0, 89, 600, 9000))] == ["1 s", "89 s", "10 min", "2.5 h"]


@pytest.mark.parametrize("unit", QuorumUnit)
async def test_status_wait_is_unsettled_only_while_the_quorum_unit_is_pending(node, unit):
    chosen = replace(with_quorum_unit(FOUR, unit), is_unit_chosen=True)
    answers(node, STATUS, rebalance_status_of(surveyed(chosen)))
    done = await run(node, "status --wait-s 0")
    is_pending = unit is QuorumUnit.MACHINE_PENDING
    assert done.exit_code == (ExitStatus.UNSETTLED if is_pending else ExitStatus.DONE)


REBUILDING = surveyed(FOUR, n2={"refills": True})


async def wait_through(node, monkeypatch, *surveys):
    """Run a wait whose polls see `surveys` in turn, and which times out at the last one.

    An exception among them is raised instead. Returns the result and the number of polls.
    """
    left = list(surveys)
    late_loops = set()
    real_time = asyncio.BaseEventLoop.time

    async def poll(_client):
        survey = left.pop(0)
        if not left:
            late_loops.add(asyncio.get_running_loop())
        if isinstance(survey, Exception):
            raise survey
        return msgspec.to_builtins(rebalance_status_of(survey))

    def time_s(loop):
        return real_time(loop) + (3600 if loop in late_loops else 0)

    monkeypatch.setattr(asyncio.BaseEventLoop, "time", time_s)
    monkeypatch.setattr(cluster, "POLL_S", 0)
    monkeypatch.setattr(cluster.Client, "cluster", poll)
    return await run(node, "status --wait-s 600"), len(surveys) - len(left)


@pytest.mark.parametrize(
    ("working", "silent", "warning"),
    [
        (REBUILDING, surveyed(FOUR, silent=["n2"]), "n2 was still rebuilding"),
        (surveyed(FOUR, n5={}), surveyed(FOUR), "n5 was still joining"),
    ],
)
async def test_status_wait_outlasts_silence_of_working_node(
    node, monkeypatch, working, silent, warning
):
    knows(node, 5)
    done, polls = await wait_through(node, monkeypatch, working, silent, silent)
    assert (done.exit_code, polls, warning in done.stderr) == (ExitStatus.UNSETTLED, 3, True)


@pytest.mark.parametrize(
    "surveys",
    [
        [REBUILDING, surveyed(FOUR, silent=["n2"]), surveyed(FOUR)],
        [REBUILDING, surveyed(FOUR, silent=["n3"])],
        [REBUILDING, surveyed(LEAVING), surveyed(FOUR, silent=["n2"])],
        [REBUILDING, Unreachable("no node responds"), surveyed(FOUR)],
        [surveyed(FOUR, n5={}), surveyed(FOUR, n5=ASKS)],
        [surveyed(initial_placement(3), n4={}), surveyed(FOUR, silent=["n4"])],
        [surveyed(FOUR, n4={"refills": True}), surveyed(initial_placement(3))],
    ],
    ids=[
        "returns",
        "other is down",
        "down later",
        "asked node stalls",
        "aborted",
        "joined",
        "removed",
    ],
)
async def test_status_wait_succeeds_once_work_is_known_to_have_ended(node, monkeypatch, surveys):
    knows(node, 3)
    done, polls = await wait_through(node, monkeypatch, *surveys, REBUILDING)
    assert (done.exit_code, polls, done.stderr) == (ExitStatus.DONE, len(surveys), "")


async def test_status_wait_fails_at_once_if_no_node_has_responded(node, monkeypatch):
    done, polls = await wait_through(node, monkeypatch, Unreachable("no node responds"), REBUILDING)
    assert (done.exit_code, polls) == (1, 1)


@pytest.mark.parametrize("outage", [[], [Unreachable("no node responds")], [NotReady("no file")]])
async def test_status_wait_logs_in_again_after_asked_node_restarts(node, monkeypatch, outage):
    """A client reads its login file once, but a restart changes the password of `local-admin`."""
    clients = []
    errors = list(outage)

    async def poll(client):
        clients.append(client)
        if len(clients) == 1:
            return msgspec.to_builtins(rebalance_status_of(REBUILDING))
        if errors:
            raise errors.pop()
        if client is clients[0]:
            raise Denied(401, "incorrect username or password")
        return msgspec.to_builtins(rebalance_status_of(surveyed(FOUR)))

    monkeypatch.setattr(cluster, "POLL_S", 0)
    monkeypatch.setattr(cluster.Client, "cluster", poll)
    assert (await run(node, "status --wait-s 60")).exit_code == ExitStatus.DONE


async def test_status_wait_fails_if_current_login_is_denied(node, monkeypatch):
    denied = Denied(401, "incorrect username or password")
    done, polls = await wait_through(node, monkeypatch, REBUILDING, denied, denied, REBUILDING)
    assert (done.exit_code, polls) == (1, 3)
