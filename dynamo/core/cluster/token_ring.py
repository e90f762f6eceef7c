"""The ring of data formats up to 4, whose member records hold tokens.

A token is a partition that a member claimed when it joined. A partition's replicas are the owners
of the tokens found by walking clockwise from it, nearest first, reordered so that the first
replicas span as many zones as possible. A cluster with such records derives its first placement
from them, so that no keys move.
"""

from collections.abc import Iterable

from dynamo.core.cluster.membership import MemberRecord
from dynamo.core.cluster.placement import Placement, PlacementMember, Replicas, first_placement
from dynamo.core.cluster.zones import failure_domains_of, spread_over_domains
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import N_MAX


def placement_of_tokens(records: Iterable[MemberRecord], partitions: int) -> Placement | None:
    """The first placement of a cluster whose members have tokens; None if none has any.

    The placement lists as many replicas as any bucket can have.
    """
    members = sorted(
        (record for record in records if record.tokens), key=lambda record: record.node_id
    )
    owners: dict[int, NodeId] = {}
    for member in members:
        for token in member.tokens:
            owners.setdefault(token, member.node_id)  # the lower id wins a contested token
    if not owners:
        return None
    placed = {member.node_id: PlacementMember(member.weight, member.zone) for member in members}
    sites = failure_domains_of(placed)
    tokens = sorted(owners)
    replicas: list[Replicas] = []
    for index, token in enumerate(tokens):
        walk = dict.fromkeys(owners[other] for other in tokens[index:] + tokens[:index])
        preferred = tuple(spread_over_domains(list(walk), sites.__getitem__)[:N_MAX])
        replicas += [preferred] * (token + 1 - len(replicas))
    replicas += [replicas[0]] * (partitions - len(replicas))
    return first_placement(placed, replicas, born_ms=0)
