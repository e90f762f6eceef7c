"""Recognizes a new cluster that may exist only because its founder has lost its disk.

A founder that is empty and cut off takes itself for a new cluster (`cluster_joiner.py`). It admits
no other node until another seed responds, so requests fail for lack of a quorum. Dumps and the
readiness check need no quorum, so they check for this state themselves.
"""

from collections.abc import Collection

from dynamo.core.ids import NodeId
from dynamo.node.membership.cluster_view import ClusterView


def why_cluster_is_unconfirmed(view: ClusterView, seeds: Collection[NodeId]) -> str:
    """Why the real cluster may be elsewhere, and the remedy; "" if the cluster is confirmed."""
    placement = view.ring.placement
    if placement is None or placement.has_grown:
        return ""
    others = sorted(seed for seed in seeds if seed not in placement.members)
    if not others or any(map(view.membership.get, others)):
        return ""
    return (
        f"{', '.join(placement.members)} has created a new cluster without reaching another seed"
        f" node, so it may have lost its disk; start or reconnect {' or '.join(others)}, or correct"
        " [node] seeds"
    )
