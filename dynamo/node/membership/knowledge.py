"""What a node knows of its cluster, as one value for the layers above."""

from dataclasses import dataclass

from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore


@dataclass(frozen=True, slots=True)
class Knowledge:
    """What a node knows of its cluster.

    Attributes:
        view: the members, the ring and the properties of buckets.
        time: the time by which values expire.
        facts: keeps the view on disk.
    """

    view: ClusterView
    time: ClusterTime
    facts: FactStore
