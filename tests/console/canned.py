"""Answers of a cluster that is too large to start: 30 nodes, n17 is down, n30 joins."""

import math

import msgspec

from dynamo.core.rebalancing.report import Majority, Move, MoveBlocker, MoveStatus
from dynamo.core.reports.history import Event, History, IntervalStats
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.node_health import Latencies, MoveSummary
from dynamo.core.reports.partitions import Partitions
from dynamo.core.reports.regions import Regions, RegionStatus, ShareStatus, SlowKey
from dynamo.core.reports.verdict import Health, judge_health
from tests.unit.core.reports.situations import NOW_MS, replicas_of, situation

STEP_MS = 30_000


def local_health(number):
    return {
        "uptime_s": 90_000,
        "requests_s": 400 + 7 * number,
        "event_loop_lag_ms": 0.4 * (number % 7),
        "latencies": Latencies(get_p99_ms=4 + number % 3, put_p99_ms=9 + number % 5),
        "keys": 1_200_000 + 999 * number,
        "hints": [KeptHints(target="n17", hints=40 * number, size_bytes=10**6, oldest_age_s=240)]
        * (number % 4 == 2),
    }


def history():
    """With pauses without requests, and events close together."""
    steps = [
        IntervalStats(
            at_ms=NOW_MS - (60 - at) * STEP_MS,
            gets_s=busy * (9000 + 900 * math.sin(at / 5)),
            puts_s=busy * 4000,
            failed=0,
            get_p50_ms=busy,
            get_p99_ms=busy * (6 + at % 4),
            put_p50_ms=busy * 3,
            put_p99_ms=busy * (40 if at == 52 else 13),
        )
        for at in range(60)
        for busy in [int(at > 20 or at % 5 == 0)]
    ]
    events = [Event(NOW_MS - 270_000, "n30 joins"), Event(NOW_MS - 240_000, "n17 down")]
    return History(until_ms=NOW_MS, step_ms=STEP_MS, steps=steps, events=events, silent=["n17"])


def regions():
    problem = "us does not share it; run `dynamo region share` there"
    share = {"bucket_type": "redis", "among": ["eu", "us"], "claims": "", "stage": "serving"}
    slow = SlowKey(bucket="redis/0", size_bytes=9 * 10**6, waited_ms=20_000)
    return Regions(
        name="eu",
        regions=[
            RegionStatus(
                name="us",
                state="linked",
                lag_ms=90,
                compared_ms_ago=5000,
                slow_key=slow,
                clock_ahead_ms=-3000,
            ),
            RegionStatus(name="asia", state="linked", problem="no answer", queued_keys=123_456),
        ],
        shares=[
            ShareStatus(
                bucket="0", keys_received=12_345_678, dead_keys=123_456, deletes="win", **share
            ),
            ShareStatus(bucket="1", problem=problem, **share),
        ],
    )


async def thirty_nodes(tab, **how):
    for name, answer in of_thirty_nodes(**how).items():
        await tab.can(f"/admin/{name}", msgspec.to_builtins(answer))


def of_thirty_nodes(*, per_machine=1, down=("n17",)):
    """The reports by their paths below `/admin/`."""
    moving = MoveSummary(partitions=20, waits={"n17": "does not answer"})
    of_nodes = {f"n{number}": local_health(number) for number in range(1, 31)}
    of_nodes["n23"] |= {"room_bytes": 10**8, "is_unprotected": True}
    # Neighbours share partitions, so they are on different machines.
    machines = {node: f"m{at % (30 // per_machine) + 1}" for at, node in enumerate(of_nodes)}
    now = situation(
        30,
        machines=machines if per_machine > 1 else None,
        down=down,
        joining=["n30"],
        moving=moving,
        **of_nodes,
    )
    replicas = replicas_of([one.node for one in now.nodes[:-1]], 3)
    return {
        "health": Health(
            node="n1",
            cluster="large",
            at_ms=NOW_MS,
            epoch=9,
            level=13,
            can_upgrade=True,
            verdict=judge_health(now),
            nodes=now.nodes,
            moving=moving,
        ),
        "history": history(),
        "partitions": Partitions(
            epoch=9,
            n_val=3,
            replicas=replicas,
            stand_ins=[{"n17": "n2"} if "n17" in nodes else {} for nodes in replicas],
        ),
        "moves": MoveStatus(
            epoch=9,
            copies=768,
            copies_moving=15,
            copies_done=10,
            bytes_left=25 * 10**8,
            left_s=None,
            waiting=[],
            waits=[MoveBlocker(node="n17", partitions=2, reason="does not answer")],
            majority=Majority(needed=15, reached=28),
            zones_shared=[],
            moves=[
                Move(
                    partition=p, from_=replicas[p][:1], to=["n30"], done=int(p < 60), queued=p > 170
                )
                for p in [*range(0, 228, 12), 255]
            ],
            nodes=[],
        ),
    }
