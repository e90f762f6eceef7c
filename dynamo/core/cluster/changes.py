"""Changes of the membership that an operator asks for, planned together: no copy moves twice."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from dynamo.core.cluster.dealing import Replicas
from dynamo.core.cluster.placement import Placement, Seat
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest

WEIGHT_MAX = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """What is asked for; nothing means that all members shall have their share again.

    Attributes:
        join: nodes that wait, to be taken in.
        leave: members that hand over what they hold, and end.
        replace: by member, the node that takes its places: one that waits, or a member.
        dead: members that will not return.
        weight: new shares of the load, relative to others.
        zone: new zones.
    """

    join: Collection[NodeId] = ()
    leave: Collection[NodeId] = ()
    replace: Mapping[NodeId, NodeId] = field(default_factory=dict)
    dead: Collection[NodeId] = ()
    weight: Mapping[NodeId, int] = field(default_factory=dict)
    zone: Mapping[NodeId, str] = field(default_factory=dict)

    def apply(
        self,
        placement: Placement,
        waiting: Mapping[NodeId, Seat],
        ns: Collection[int],
        now: Sequence[Replicas],
    ) -> Placement:
        """The next epoch, in which these changes begin.

        Args:
            placement: the current one.
            waiting: the nodes that can be taken in.
            ns: see `Placement.shared_among`.
            now: see there.

        Raises:
            BadRequest: they cannot be done.
        """
        members = dict(placement.members)
        for node in (*self.join, *self.replace.values()):
            if node in waiting:
                members[node] = waiting[node]
            elif node not in members:
                raise BadRequest(f"{node} does not wait to be taken in")
        for node in (*self.leave, *self.replace, *self.dead):
            members[node] = self._known(members, node)._replace(leaves=True)
        for node, weight in self.weight.items():
            if not 0 < weight <= WEIGHT_MAX:
                raise BadRequest(f"the weight of {node} is {weight}, but must be 1 to {WEIGHT_MAX}")
            members[node] = self._known(members, node)._replace(weight=weight)
        for node, zone in self.zone.items():
            members[node] = self._known(members, node)._replace(zone=zone)
        left = [node for node, seat in members.items() if not seat.leaves]
        if self.leave and len(left) < max(ns):
            raise BadRequest(
                f"{len(left)} members would be left, but there are buckets with {max(ns)} replicas"
            )
        return placement.shared_among(members, ns, now, self.replace)

    @staticmethod
    def _known(members: Mapping[NodeId, Seat], node: NodeId) -> Seat:
        if node not in members:
            raise BadRequest(f"{node} is not a member")
        return members[node]
