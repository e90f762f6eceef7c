"""Counts the replies to a request against its quorum requirements (`requirements.py`).

A quorum is *pending*, *met* or *lost*. It is lost as soon as it could not be met even if every
outstanding node succeeded, so the request fails immediately rather than at its deadline.

A healthy request has no tally of its own. It looks up a verdict that `core/cluster/route_rules.py`
has computed with one and cached.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence, Set
from functools import partial

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.requirements import (
    QuorumRequirement,
    Sets,
    Shortfall,
    Slots,
    requirements_of,
)


class QuorumVerdict(enum.Enum):
    """Whether a quorum is still pending, is met, or can no longer be met."""

    PENDING = "pending"
    MET = "met"
    LOST = "lost"


class Tally:
    """Counts the replicas' successes and failures for one request. Report each node once.

    Attributes:
        succeeded: the nodes that have succeeded.
    """

    def __init__(
        self,
        quorum: ReadQuorum | WriteQuorum,
        slots: Slots,
        sets: Sets = (),
        machines: Mapping[NodeId, str] | None = None,
        *,
        machines_max: int,
    ) -> None:
        """Count replies from `slots`. `PreferenceList.new_tally` supplies the other arguments."""
        self._stands_in_for = dict(slots)
        self._slots = list(self._stands_in_for.items())
        self._requirements_for = partial(
            requirements_of, quorum, sets=sets, machines=machines or {}, machines_max=machines_max
        )
        self._requirements = self._requirements_for(self._slots)
        self._awaits_optional = True
        self._waiting = set(self._stands_in_for)
        self.succeeded: set[NodeId] = set()

    # -- counting towards R or W (4.5, 4.6) --------------------------------------------------------

    def record_success(self, node: NodeId) -> None:
        """Record a success: the node stored the write, or a read found a value or tombstone."""
        self._waiting.discard(node)
        self.succeeded.add(node)

    def record_failure(self, node: NodeId) -> None:
        """Record a rejection, disconnect or timeout. This cancels the node's earlier success."""
        self._waiting.discard(node)
        self.succeeded.discard(node)

    def record_stand_in_asked(self, stand_in: NodeId, primary: NodeId) -> None:
        """Record that a stand-in was asked for `primary`. A lost quorum may be pending again."""
        self._stands_in_for[stand_in] = primary
        self._waiting.add(stand_in)

    @property
    def verdict(self) -> QuorumVerdict:
        """Whether the quorum is pending, met or lost, given the replies so far."""
        return self._verdict(self._requirements)

    def _verdict(self, requirements: Iterable[QuorumRequirement]) -> QuorumVerdict:
        verdict = QuorumVerdict.MET
        for requirement in requirements:
            counted = self._count(requirement, self._counted_nodes(requirement))
            if counted < requirement.count:
                possible = self._count(requirement, self._possible(requirement))
                if possible < requirement.count and not requirement.is_optional:
                    return QuorumVerdict.LOST
                if counted < possible:
                    verdict = QuorumVerdict.PENDING
        return verdict

    def _count(self, requirement: QuorumRequirement, nodes: Set[NodeId]) -> int:
        """How many of `nodes` count towards a requirement: at most one for each primary.

        A late node and its stand-in may both store a write, but handoff then leaves one copy.
        """
        primaries = {self._stands_in_for.get(node) or node for node in nodes}
        if requirement.among is not None:
            primaries &= requirement.among
        return min(requirement.count_acks(nodes, self._stands_in_for), len(primaries))

    @property
    def awaited(self) -> Set[NodeId]:
        """The nodes that were asked and have not replied."""
        return self._waiting

    @property
    def all_replied(self) -> bool:
        """Whether every node that was asked has replied."""
        return not self._waiting

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """The requirement to report in the error: the first unmet one in the failed replica set.

        Args:
            before_sending: nothing was sent yet, so count the nodes that could be asked.
        """
        lost = next(
            (n for n in self._requirements if self._verdict([n]) is QuorumVerdict.LOST),
            self._requirements[0],
        )
        for requirement in self._requirements:
            nodes = (
                self._waiting | self.succeeded if before_sending else self._answered(requirement)
            )
            got = self._count(requirement, nodes)
            if got < requirement.count and (requirement.among, requirement.machines) == (
                lost.among,
                lost.machines,
            ):
                break
        return Shortfall(requirement.what, requirement.count, got)

    def _answered(self, _requirement: QuorumRequirement) -> Set[NodeId]:
        """The nodes whose replies may count towards a requirement."""
        return self.succeeded

    def _counted_nodes(self, _requirement: QuorumRequirement) -> Set[NodeId]:
        """The nodes whose replies already count, regardless of how the others reply."""
        return self.succeeded

    def _possible(self, requirement: QuorumRequirement) -> Set[NodeId]:
        """The nodes that would count if every outstanding request succeeded."""
        return self._waiting | self._answered(requirement)

    def _primaries(self, nodes: Set[NodeId]) -> Set[NodeId]:
        return {node for node in nodes if self._stands_in_for[node] is None}

    # -- hedging and rebalancing -------------------------------------------------------------------

    def needs_any_of(self, nodes: Set[NodeId]) -> bool:
        """Whether a requirement, even an optional one, would be missed without these nodes."""
        return any(
            self._count(requirement, self._possible(requirement) - nodes) < requirement.count
            for requirement in self._requirements
        )

    def drop_optional_requirements(self) -> None:
        """Stop waiting for the replies that the request can do without, as its time is up."""
        self._awaits_optional = False
        self._requirements = [
            requirement for requirement in self._requirements if not requirement.is_optional
        ]

    def record_no_stand_in(self, primary: NodeId) -> None:
        """Record that a write has no stand-in for `primary`, which has failed or is late.

        During a rebalance, a sloppy quorum then needs no more than if that primary were
        unreachable.
        """
        self._slots = [
            (node, stands_in_for)
            for node, stands_in_for in self._slots
            if (stands_in_for or node) != primary
        ]
        self._requirements = self._requirements_for(self._slots)
        if not self._awaits_optional:
            self.drop_optional_requirements()

    def _within_replica_set(self, among: Set[NodeId] | None, nodes: Set[NodeId]) -> Set[NodeId]:
        """The subset of `nodes` that are in the replica set `among`, or stand in for a member."""
        if among is None:
            return nodes
        return {node for node in nodes if (self._stands_in_for[node] or node) in among}


class ReadTally(Tally):
    """The tally of a read, which also decides when "not found" counts towards the quorum.

    While a primary's reply is outstanding, a stand-in's "not found" does not count, and its value
    counts only together with a primary's reply. Otherwise two fast stand-ins could outvote the one
    slow primary that has the newest value.

    With `notfound_ok` off, "not found" does not count if it comes from an *authoritative* replica.
    These are normally all replicas, but during a rebalance only the old set: the new replicas are
    still copying, so a key that is missing there proves nothing. Even so, the old set alone cannot
    declare a key missing, because the new set may have writes that it lacks.
    """

    def __init__(
        self,
        quorum: ReadQuorum,
        slots: Slots,
        sets: Sets = (),
        machines: Mapping[NodeId, str] | None = None,
        *,
        machines_max: int,
    ) -> None:
        super().__init__(quorum, slots, sets, machines, machines_max=machines_max)
        self._quorum = quorum
        self._authoritative_replicas = authoritative = self._requirements[0].among
        self._authoritative_requirements = [
            requirement
            for requirement in self._requirements
            if requirement.among is authoritative and not requirement.machines
        ]
        self._others: Sequence[QuorumRequirement] = self._requirements[
            len(self._authoritative_requirements) :
        ]
        self._missing: set[NodeId] = set()
        self._failed: set[NodeId] = set()

    def record_not_found(self, node: NodeId) -> None:
        """Record that a node replied "not found"."""
        self._waiting.discard(node)
        self._missing.add(node)

    def record_failure(self, node: NodeId) -> None:
        super().record_failure(node)
        self._failed.add(node)

    def count_as_stand_in(self, node: NodeId, *, has_key: bool) -> None:
        """Count the reply of a primary that has lost its disk as if it came from a stand-in.

        The reply was initially recorded as a failure, which this reverts.
        """
        self._failed.discard(node)
        self._stands_in_for[node] = node
        (self.record_success if has_key else self.record_not_found)(node)

    @property
    def verdict(self) -> QuorumVerdict:
        """Whether the read quorum is pending, met or lost, given the replies so far."""
        authoritative = self._verdict(self._authoritative_requirements)
        others = self._verdict(self._others)
        if authoritative is QuorumVerdict.PENDING and self._quorum.basic_quorum:
            against = self._not_found() | self._authoritative(self._failed)
            if len(against) > (len(self._authoritative_replicas or ()) or self._quorum.n) // 2:
                authoritative = QuorumVerdict.LOST
        if others is QuorumVerdict.MET or (
            authoritative is QuorumVerdict.LOST and not self._has_uncounted_not_found()
        ):
            return authoritative
        return others

    @property
    def may_answer_not_found(self) -> bool:
        """Whether a read that missed its quorum may return "not found" instead of an error.

        The caller must still check that the nodes with the key hold only tombstones.
        """
        return self._has_uncounted_not_found() and self._verdict(self._others) is QuorumVerdict.MET

    @property
    def failed_only_by_not_found(self) -> bool:
        """Whether the read missed its quorum only because no node that replied has the key."""
        return not self.succeeded and self.may_answer_not_found

    def _authoritative(self, nodes: Set[NodeId]) -> Set[NodeId]:
        """The subset of `nodes` that are authoritative replicas, or stand in for one."""
        return self._within_replica_set(self._authoritative_replicas, nodes)

    def _not_found(self) -> Set[NodeId]:
        """The replicas whose "not found" reply does not count, because `notfound_ok` is off."""
        if self._quorum.notfound_ok:
            return frozenset()
        return self._authoritative(self._missing)

    def _has_uncounted_not_found(self) -> bool:
        """Whether a "not found" was not counted (`notfound_ok` is off), and no replica failed.

        During a rebalance, only the old replica set is considered.
        """
        return bool(self._not_found()) and not self._authoritative(self._failed)

    def _answered(self, requirement: QuorumRequirement) -> Set[NodeId]:
        if self._missing and (self._quorum.notfound_ok or requirement in self._others):
            return self.succeeded | self._missing
        return self.succeeded

    def _counted_nodes(self, requirement: QuorumRequirement) -> Set[NodeId]:
        nodes = self._answered(requirement)
        if not self._primaries(self._within_replica_set(requirement.among, self._waiting)):
            return nodes
        primaries = self._primaries(nodes)
        return self.succeeded | primaries if primaries else frozenset()

    def _possible(self, requirement: QuorumRequirement) -> Set[NodeId]:
        nodes = super()._possible(requirement)
        # Wait for the last reply, to distinguish a missing key from one on too few nodes.
        is_open = self._has_uncounted_not_found() and not self._authoritative(self.succeeded)
        if is_open and self._authoritative(self._waiting) and not self._quorum.basic_quorum:
            return nodes | self._missing
        return nodes
