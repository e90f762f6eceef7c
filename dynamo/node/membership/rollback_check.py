"""Delays irreversible actions after a start, until peers confirm that this disk is current.

A node cannot detect on its own that its disk was rolled back, and neither can a peer that has been
offline since then (`core/cluster/lineage.py`). A node with an empty disk cannot tell that a peer
was rolled back or removed. Both cases are detected by *verifiers*: voters that have accepted this
node's handshake since it started, and whose placement and removals it has learnt.

A node has enough verifiers once it could not form a majority with the remaining voters. Every
majority that it has ever been part of then includes a verifier, and so does every majority that
continued without it. Until then the node serves requests, with two restrictions:

* Its vote does not count towards a majority, because it may have forgotten an earlier vote
  (`placement/voter.py`).
* If it is being rebuilt, it accepts client writes but not repairs, because the data on a
  rolled-back node may since have been deleted.

In a three-node cluster, both peers are required. A node that will not return must be declared dead.
If quorums count machines, the voters on this machine are assumed to share a rollback of its disk.
"""

from collections.abc import Set
from typing import Any

from dynamo.core.cluster.peer_admission import knows_peer_epoch_and_removals
from dynamo.core.ids import NodeId
from dynamo.core.rebalancing.votes import is_majority, vote_shares, voting_machines
from dynamo.core.reports.wording import list_nodes
from dynamo.errors import NotReady
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.rpc.messages.base import ANY_EPOCH, Precondition, Request


class RollbackCheck:
    """Counts the peers (*verifiers*) that confirm that this node's disk was not rolled back.

    Attributes:
        has_passed: enough peers have confirmed this disk (the module's docstring has the rule). It
            stays true unless the node joins another cluster.
    """

    def __init__(self, view: ClusterView, rebuild: RebuildTracker, gate: MembershipGate) -> None:
        self.has_passed = False
        self._view = view
        self._gate = gate
        self._rebuild = rebuild
        self._verifiers = {view.me}
        self._born_ms: int | None = None
        view.on_return.append(self._count)
        view.on_placement.append(self._count)
        gate.on_change.append(self._count)

    @property
    def unconfirmed_voters(self) -> Set[NodeId]:
        """The placement voters that have yet to confirm this disk; none once enough have."""
        view = self._view
        if self.has_passed or view.ring.placement is None:
            return frozenset()
        return view.placement.voters - view.removed_members() - self._verifiers

    def _count(self) -> None:
        view = self._view
        placement = self._view.ring.placement
        if placement is None or (self.has_passed and placement.born_ms == self._born_ms):
            return
        self._born_ms = placement.born_ms
        self.has_passed = False
        mine = self._gate.membership_statement(view.me)
        answers = self._gate.answers
        if mine.epoch == placement.epoch:  # the newest placement is on disk
            self._verifiers |= {
                node
                for node in answers.keys() - self._verifiers
                if knows_peer_epoch_and_removals(mine, answers[node])
            }
        awaited = self.unconfirmed_voters
        own_machine = placement.machines.get(view.me)
        machines = voting_machines(placement)
        local = {node for node in machines if machines[node] == own_machine} or {view.me}
        could_decide = is_majority(local.union(awaited), placement.voters, vote_shares(placement))
        self.has_passed = not awaited or not could_decide

    def must_refuse_until_confirmed(self, request: Request[Any], *, is_taken: bool) -> bool:
        """Whether a request must be rejected until enough peers have confirmed this node's disk.

        This applies to repair traffic during a rebuild, as it may carry deleted values.

        Args:
            request: a request that this node sends or receives.
            is_taken: this node is the receiver.
        """
        # A replica write without an epoch is always a repair, never a client's write.
        is_repair = (
            is_taken
            and request.is_write
            and getattr(request, "epoch", None) == ANY_EPOCH
            and not getattr(request, "stands_in_for", "")
        )
        return (
            is_repair or request.awaits is Precondition.CONFIRMED
        ) and not self._rebuild.has_all_data

    def refusal_error(self) -> NotReady:
        """The error for a request that must wait until enough peers have confirmed this disk."""
        awaited = list_nodes(self.unconfirmed_voters or ["its cluster"])
        return NotReady(f"{self._view.me} cannot be rebuilt until it has reached {awaited}")
