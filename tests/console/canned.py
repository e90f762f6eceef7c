"""Answers of a cluster that is too large to start: 30 nodes, n17 is down, n30 joins."""

import msgspec

from dynamo.core.moves.report import Majority, Move, MoveStatus, Wait
from dynamo.core.reports.partitions import Partitions
from dynamo.core.reports.verdict import Health, judge
from dynamo.core.reports.vitals import Moving
from tests.unit.core.reports.situations import NOW_MS, replicas_of, situation


async def thirty_nodes(tab):
    moving = Moving(partitions=20, waits={"n17": "does not answer"})
    filling = {"room_bytes": 10**8, "is_unprotected": True}
    now = situation(30, down=["n17"], joining=["n30"], moving=moving, n23=filling)
    replicas = replicas_of([one.node for one in now.nodes[:-1]], 3)
    answers = {
        "health": Health(
            node="n1",
            cluster="large",
            at_ms=NOW_MS,
            epoch=9,
            level=1,
            can_upgrade=True,
            verdict=judge(now),
            nodes=now.nodes,
            moving=moving,
        ),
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
            waits=[Wait(node="n17", partitions=2, reason="does not answer")],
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
    for name, answer in answers.items():
        await tab.can(f"/admin/{name}", msgspec.to_builtins(answer))
