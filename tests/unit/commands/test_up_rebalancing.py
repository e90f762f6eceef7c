"""Rebalancing progress in `dynamo up` and `dynamo cluster status`."""

from msgspec.structs import replace

from dynamo.commands.rebalance_printing import print_rebalance_status
from dynamo.commands.up_rebalancing import PROGRESS_S, RebalanceReporter
from dynamo.core.rebalancing.report import Majority, Move, MoveBlocker, MoveStatus, NodeShare


def share(node, now, then):
    sizes = dict.fromkeys(["bytes_now", "bytes_then", "incoming_bytes", "room_bytes"], 0)
    return NodeShare(
        node=node, zone="", weight=1, state="member", copies_now=now, copies_then=then, **sizes
    )


def report(**copies):
    moving = sum(max(0, then - now) for now, then in copies.values())
    return MoveStatus(
        epoch=1,
        copies=256,
        copies_moving=moving,
        copies_done=0,
        bytes_left=0,
        left_s=None,
        waiting=[],
        waits=[],
        majority=Majority(needed=1, reached=1),
        zones_shared=[],
        moves=[Move(partition=p, from_=["n1"], to=["n2"], done=0) for p in range(moving)],
        nodes=[share(node, *both) for node, both in copies.items()],
    )


BEFORE = report(n1=(256, 256))
DURING = report(n1=(256, 128), n2=(0, 128))
AFTER = report(n1=(128, 128), n2=(128, 128))


def test_rebalance_is_reported_from_start_to_end():
    lines = RebalanceReporter()
    assert lines.take_new_progress_lines(BEFORE, 0) == []
    assert "128 of 256" in lines.take_new_progress_lines(DURING, 0)[0]
    further = replace(
        DURING,
        copies_done=70,
        copies_moving=58,
        waits=[MoveBlocker(node="n1", partitions=58, reason="")],
    )
    assert lines.take_new_progress_lines(further, PROGRESS_S / 2) == []
    [progress] = lines.take_new_progress_lines(further, PROGRESS_S)
    assert "70 of 128" in progress
    assert "n1" in progress
    assert lines.take_new_progress_lines(further, 100) == []
    assert len(lines.take_new_progress_lines(AFTER, 100)) == 1
    assert lines.take_new_progress_lines(AFTER, 200) == []


def test_rebalance_between_polls_is_reported_as_finished():
    lines = RebalanceReporter()
    lines.take_new_progress_lines(BEFORE, 0)
    assert len(lines.take_new_progress_lines(AFTER, 1)) == 1


def test_status_reports_unresponsive_node_that_may_block_leave(capsys):
    leaver = replace(share("n1", 0, 0), state="leaving")
    silent = replace(share("n2", 256, 256), bytes_now=None)
    print_rebalance_status(replace(AFTER, nodes=[leaver, silent]))
    assert "n2" in capsys.readouterr().out.strip().splitlines()[-1]
