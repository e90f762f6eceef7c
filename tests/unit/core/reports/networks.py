"""The reports that nodes make when links are broken or nodes are dead."""

from itertools import permutations, product

from msgspec.structs import replace

from dynamo.core.reports.members import Member, MemberList
from dynamo.core.reports.verdict import Health, judge_health
from tests.unit.core.reports.situations import NOW_MS, situation


def links_between(sides):
    """The links in both directions between sides such as "n1 n2 | n3"."""
    groups = [side.split() for side in sides.split("|")]
    return {link for pair in permutations(groups, 2) for link in product(*pair)}


def views(count, broken=(), dead=(), **options):
    """The health report and member list of each running node. The options are for `situation`."""
    healthy = situation(count, **options)
    names = [node.node for node in healthy.nodes]

    def unreached(name):
        return [peer for peer in names if peer in dead or (name, peer) in broken]

    def view(name):
        nodes = [
            replace(node, opinion="down", vitals=None)
            if node.node in unreached(name)
            else replace(node, vitals=replace(node.vitals, unreached=unreached(node.node)))
            for node in healthy.nodes
        ]
        verdict = judge_health(replace(healthy, me=name, nodes=nodes))
        health = Health(
            level=13,
            node=name,
            cluster="c",
            at_ms=NOW_MS,
            epoch=1,
            verdict=verdict,
            nodes=nodes,
            moving=healthy.moving,
        )
        members = [
            Member(
                node=node.node,
                state="member",
                rpc=f"127.0.0.1:{9098 + index}",
                http="",
                zone="",
                tokens=1,
                opinion=node.opinion,
            )
            for index, node in enumerate(nodes)
        ]
        return health, MemberList(node=name, cluster="c", level=13, members=members)

    return {name: view(name) for name in names if name not in dead}
