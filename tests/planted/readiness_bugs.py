"""Wrong rules for the nodes that load balancers and Sentinels direct clients to."""

from unittest.mock import patch

from dynamo.api.readiness import ReadinessCheck
from dynamo.node import redis_addresses


def sentinel_keeps_addresses_of_slow_peers():
    """A poll times out on a slow link, so a peer that has lost its quorums is still named."""
    return patch.object(redis_addresses, "ANSWER_S_MAX", 1.0)


def no_node_reports_a_quorum():
    """Every node fails `/ready?quorum=`, although it serves requests."""
    return patch.object(ReadinessCheck, "_lack_of_quorum", lambda *_: "no quorum")
