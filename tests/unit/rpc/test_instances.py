"""Which of two processes with the same node ID is accepted, and for how long."""

from dynamo.core.ids import NodeId
from dynamo.rpc.handshake import PeerProcess
from dynamo.rpc.instances import SEEN_S, NodeIdClaim, PeerProcessRegistry
from tests.unit.rpc.harness import N1, N2


class Line:
    """The claim of one connection."""

    def __init__(self, instance: str, heard_s: float, node: NodeId = N1) -> None:
        self.ended = False
        self.claim = NodeIdClaim(
            node=node,
            process=PeerProcess(instance.encode(), f"{instance}:9098"),
            heard_s=heard_s,
            end=self.end,
        )

    def end(self) -> None:
        self.ended = True


def test_one_process_may_have_several_connections() -> None:
    instances = PeerProcessRegistry(silence_s=3.0)
    for heard_s in (0.0, 1.0, 9.0):
        assert instances.register_connection(Line("old", heard_s).claim) is None
    assert instances.register_connection(Line("other", 0.0, node=N2).claim) is None
    assert instances.duplicate_nodes(9.0) == {}


def test_second_process_is_rejected_while_first_is_active() -> None:
    instances = PeerProcessRegistry(silence_s=3.0)
    old = Line("old", 0.0)
    assert instances.register_connection(old.claim) is None
    assert instances.register_connection(Line("new", 2.9).claim) is old.claim
    old.claim.heard_s = 3.0
    assert instances.register_connection(Line("new", 5.9).claim) is old.claim
    assert not old.ended


def test_silent_process_is_disconnected_and_replaced_by_new_process() -> None:
    instances = PeerProcessRegistry(silence_s=3.0)
    old, new = Line("old", 0.0), Line("new", 3.0)
    assert instances.register_connection(old.claim) is None
    assert instances.register_connection(new.claim) is None
    assert old.ended
    assert instances.register_connection(Line("old", 3.1).claim) is new.claim


def test_claim_is_released_with_last_connection() -> None:
    instances = PeerProcessRegistry(silence_s=3.0)
    lines = [Line("old", 0.0), Line("old", 0.0)]
    for line in lines:
        assert instances.register_connection(line.claim) is None
    instances.unregister_connection(lines[0].claim)
    refused = Line("new", 0.1)
    assert instances.register_connection(refused.claim) is lines[1].claim
    instances.unregister_connection(refused.claim)
    assert instances.register_connection(refused.claim) is lines[1].claim
    instances.unregister_connection(lines[1].claim)
    assert instances.register_connection(refused.claim) is None


def test_duplicate_node_report_expires_after_last_connection_attempt() -> None:
    instances = PeerProcessRegistry(silence_s=3.0)
    instances.register_connection(Line("old", 0.0).claim)
    instances.register_connection(Line("new", 1.0).claim)
    assert instances.duplicate_nodes(SEEN_S) == {N1: "new:9098"}
    assert instances.duplicate_nodes(1.0 + SEEN_S) == {}
