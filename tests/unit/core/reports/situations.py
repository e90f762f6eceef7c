"""Clusters in some state, as the verdict gets them."""

from collections import Counter

from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.node_health import (
    ClusterHealthInput,
    EventCounts,
    LocalHealthReport,
    MoveSummary,
    NodeHealth,
    Quorums,
)

NOW_MS = 1_795_000_000_000


def replicas_of(names, n):
    """256 partitions, each on n neighbours."""
    return [[names[(p + i) % len(names)] for i in range(min(n, len(names)))] for p in range(256)]


def needing(n, nodes, primaries=0, *, sloppy=True, machines=0):
    read = ReadQuorum(n=n, r=nodes, pr=primaries, node_confirms=machines, sloppy=sloppy)
    return Quorums(
        read, WriteQuorum(n=n, w=nodes, pw=primaries, node_confirms=machines, sloppy=sloppy)
    )


def _report(fields):
    """A node's report. Unless `current` is given, its recent events are still going on."""
    return LocalHealthReport(**{"current": fields["recent"]} | fields)


def situation(
    count=4,
    *,
    machines=None,
    down=(),
    joining=(),
    ns=(3,),
    quorums=None,
    moving=None,
    **local_health,
):
    """Nodes n1, n2, ... as n1 sees them; `n2={...}` changes the local health of n2."""
    names = [f"n{i + 1}" for i in range(count)]
    serving = [name for name in names if name not in joining]
    well = {
        "held_bytes": 10**9,
        "room_bytes": 10**10,
        "unreached": down,
        "recent": EventCounts(node_gets=1000),
    }
    nodes = [
        NodeHealth(
            node=name,
            machine=(machines or {}).get(name, ""),
            state="joining" if name in joining else "member",
            opinion="down" if name in down else "up",
            partitions=sum(name in nodes for nodes in replicas_of(serving, ns[0])),
            away_since_ms=NOW_MS - 240_000 if name in down else None,
            vitals=None if name in down else _report(well | local_health.get(name, {})),
        )
        for name in names
    ]
    sets = {n: Counter(map(frozenset, replicas_of(serving, n))) for n in ns}
    return ClusterHealthInput(
        me="n1",
        nodes=nodes,
        n_val=ns[0],
        replica_sets=sets,
        quorums=quorums or {needing(n, n // 2 + 1): [f"type {n}"] for n in ns},
        moving=moving or MoveSummary(),
    )
