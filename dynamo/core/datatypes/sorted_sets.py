"""Computes the members and scores that sorted set operations change. `draft.py` stores them.

A member's score is an assigned `Score` plus the `ActorScoreTotal` of each actor, as a counter's
value is a text plus each actor's total. So concurrent increments all count. Redis rounds the score
after each increment. To give the same results for one actor's increments, an `ActorScoreTotal`
holds the exact amount that brings the sum to that rounded score.
"""

import math
from collections.abc import Mapping

from dynamo.core.datatypes.content import (
    ActorScoreTotal,
    Content,
    ContentNode,
    Dots,
    Ending,
    Kind,
    Score,
    exact_sum_parts,
)
from dynamo.core.datatypes.operations import AddScores, Refusal, Result
from dynamo.core.datatypes.versions import pack
from dynamo.core.ids import Dot


def compute_zadd(
    members: Mapping[bytes, ContentNode], adding: AddScores, dot: Dot, ending: Ending
) -> tuple[dict[bytes, ContentNode], Result]:
    """The members that ZADD adds or changes, and its result.

    An increment is never added to an entry that expires before the key; `ending` names those
    entries.
    """
    new: dict[bytes, ContentNode] = {}
    count = 0
    for name, given in adding.scores:
        old = new.get(name) or members.get(name)
        before = None if old is None else old.score
        if adding.only_if == ("present" if before is None else "missing"):
            continue
        # Adding 0.0 turns -0 into 0.
        score = given + (before if adding.increments and before is not None else 0.0)
        if math.isnan(score):
            return {}, Result(
                refusal=Refusal.NOT_A_SCORE, reason="the resulting score is not a number"
            )
        if before is not None and not _may_move(before, score, adding):
            continue
        count += before is None or (adding.counts_changed and score != before)
        moved = None
        if adding.increments:
            moved = _incremented(old or ContentNode(), score, dot, ending((name,)))
        new[name] = moved or ContentNode((Score(*dot, score, adding.only_to == "lower"),))
    return new, Result(count, pack_members(Kind.ZSET, new) if adding.increments else b"")


def pack_members(kind: Kind, members: dict[bytes, ContentNode]) -> bytes:
    """Encode popped or changed members for `Result.packed`; b"" if there are none."""
    return pack(Content(kind, ContentNode((), members))) if members else b""


def _may_move(before: float, score: float, adding: AddScores) -> bool:
    if adding.only_to is None:
        return True
    return score > before if adding.only_to == "higher" else score < before


def _incremented(member: ContentNode, score: float, dot: Dot, ending: Dots) -> ContentNode | None:
    """The member with this actor's increments adjusted to give `score`; None if not finite."""
    runs = (
        entry
        for entry in member.entries
        if type(entry) is ActorScoreTotal and entry.actor == dot.actor
    )
    run = next((run for run in runs if (run.actor, run.counter) not in ending), None)
    run = run or ActorScoreTotal(*dot, 0, ())
    others = ContentNode(tuple(entry for entry in member.entries if entry is not run))
    if (parts := exact_sum_parts([score, *(-term for term in others.score_terms)])) is None:
        return None
    return ContentNode(
        (*others.entries, ActorScoreTotal(run.actor, run.counter, run.changes + 1, parts))
    )
