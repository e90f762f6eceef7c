"""Rules of the verdict about quorums: which requests fail now, and which after the next failure.

They follow the tallies of `core/quorum.py`, for requests that keep the quorums of their bucket.
"""

from collections.abc import Iterator
from typing import NamedTuple

from dynamo.core.ids import NodeId
from dynamo.core.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.evidence import Evidence, Finding, Tone
from dynamo.core.reports.vitals import Quorums
from dynamo.core.reports.wording import listed

_Quorum = ReadQuorum | WriteQuorum


class _Supply(NamedTuple):
    """The nodes that a request for some partition can use.

    Attributes:
        primaries: those whose answers count.
        refilling: primaries that are asked, so nobody stands in, but whose answers do not count.
        spare: nodes that can stand in.
    """

    primaries: int
    refilling: int
    spare: int

    def after_a_failure(self) -> "_Supply":
        """The worst case: the loss of a primary takes away all that the loss of a stand-in does."""
        if self.primaries:
            return self._replace(primaries=self.primaries - 1)
        return self._replace(spare=max(self.spare - 1, 0))

    def meets(self, quorum: _Quorum) -> bool:
        if isinstance(quorum, ReadQuorum):
            # A stand-in lacks the keys that were written before the failure.
            primaries, has_stand_ins = quorum.pr, quorum.sloppy and quorum.notfound_ok
        else:
            primaries, has_stand_ins = quorum.pw, quorum.sloppy
        places = max(quorum.n - self.primaries - self.refilling, 0)
        stand_ins = min(places, self.spare) if has_stand_ins else 0
        return self.primaries >= primaries and self.primaries + stand_ins >= quorum.needed


class Outlook:
    """The requests that cannot meet their quorums, as a subject: "all writes with ...".

    Attributes:
        now: empty if all can.
        after_a_failure: the same if one more node fails.
    """

    def __init__(self, seen: Evidence) -> None:
        self._seen = seen
        # If only some links are broken, the node that reaches the fewest tells the worst.
        cut_off = {node: {*vitals.unreached} - seen.away for node, vitals in seen.vitals.items()}
        worst = max(cut_off, key=lambda node: len(cut_off[node]), default=seen.situation.me)
        lost = seen.away | cut_off.get(worst, set())
        self._at = f" at {worst}" if lost != seen.away else ""
        self._running = len({one.node for one in seen.situation.nodes} - lost)
        self._supplies = {
            "reads": self._supplies_without(lost, seen.refilling),
            "writes": self._supplies_without(lost | seen.full, set()),
        }
        self.now = self._failing(failures=0)
        self.after_a_failure = self._failing(failures=1)

    def _supplies_without(
        self, lost: set[NodeId], refilling: set[NodeId]
    ) -> dict[int, set[_Supply]]:
        """For each `n_val`, what its partitions have."""
        situation = self._seen.situation
        staying = {one.node for one in situation.nodes if one.state not in ("waiting", "leaving")}
        up = {one.node for one in situation.nodes} - lost
        staying &= up
        return {
            n: {
                _Supply(
                    len(live - refilling), len(live & refilling), len(staying) - len(live & staying)
                )
                for live in (nodes & up for nodes in sets)
            }
            for n, sets in situation.replica_sets.items()
        }

    def _failing(self, *, failures: int) -> str:
        by_quorums = self._seen.situation.quorums
        is_total: dict[tuple[str, Quorums], bool] = {}
        for quorums in by_quorums:
            both: dict[str, _Quorum] = {"reads": quorums.read, "writes": quorums.write}
            for kind, quorum in both.items():
                met = [
                    (supply.after_a_failure() if failures else supply).meets(quorum)
                    for supply in self._supplies[kind][quorum.n]
                ]
                if not all(met):
                    # One node is not the worst case of all partitions, unless too few are left.
                    too_few = self._running - failures < quorum.needed
                    is_total[kind, quorums] = too_few or not (failures or any(met))
        if not is_total:
            return ""
        kinds, hit = sorted({kind for kind, _ in is_total}), {quorums for _, quorums in is_total}
        share = "all" if sum(is_total.values()) == len(kinds) * len(hit) else "some"
        names = [name for quorums in hit for name in by_quorums[quorums]]
        where = "" if len(hit) == len(by_quorums) else f" in {listed(names, 'types and buckets')}"
        return f"{share} {' and '.join(kinds)} with default quorums{where}{self._at}"


def unmet_quorums(outlook: Outlook) -> Iterator[Finding]:
    """Requests that fail for lack of nodes, whether or not a client has sent one yet."""
    if outlook.now:
        yield Finding(
            Tone.BAD,
            "Requests fail",
            f"Too few nodes can serve: {outlook.now} fail.",
            "No. Clients get 503.",
            "Bring back or add nodes, or lower the quorums (r, w, dw, pr, pw) of the buckets.",
        )


def next_failure(seen: Evidence, outlook: Outlook) -> str:
    """What clients notice if one more node fails."""
    effects = [f"{outlook.after_a_failure} fail"] if outlook.after_a_failure else []
    if seen.fewest < 2:
        effects.append("some keys may have no live replica")
    condition = "If one more node fails" if seen.away else "If a node fails"
    if not effects:
        return f"{condition}, requests still meet their quorums, and all data has a live replica."
    return f"{condition}, {', and '.join(effects)}."
