"""Collects and merges the replicas' answers to one read. Does no I/O."""

from dynamo.core.encoding.codec import clock_of, decode_clock, decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import EMPTY, DottedVersionVector, Siblings
from dynamo.rpc.messages.replicas import MISSING


class ReadReplies:
    """The replicas' answers to one read: whole states from some, only clocks from the others.

    Attributes:
        clocks: by node, the encoded clock of what it holds; `MISSING` for nothing.
        differ: whether two clocks were different at any time.
    """

    __slots__ = ("_decoded_clocks", "_states", "clocks", "differ")

    def __init__(self) -> None:
        self.clocks: dict[NodeId, bytes] = {}
        self.differ = False
        self._states: dict[NodeId, Siblings] = {}
        self._decoded_clocks: dict[bytes, DottedVersionVector] = {}

    def add(self, node: NodeId, data: bytes, *, whole: bool) -> None:
        """Record the encoded state of a node, or its clock if not `whole`.

        Raises:
            CodecError: it does not decode; nothing was recorded.
        """
        clock = data
        clocks = self.clocks
        if data != MISSING:
            if whole:
                self._states[node] = decode_siblings(data)
                clock = clock_of(data)
            elif clock not in clocks.values():
                self._decoded_clocks[clock] = decode_clock(clock)
        if clocks and not self.differ:
            self.differ = next(iter(clocks.values())) != clock
        clocks[node] = clock

    def replicas_with_same_clock(self, nodes: list[NodeId]) -> list[NodeId]:
        """All replicas that have reported the same clock as one of `nodes`."""
        their_clocks = {self.clocks[node] for node in nodes}
        return [node for node, clock in self.clocks.items() if clock in their_clocks]

    def merge_copies(self) -> Siblings | list[NodeId]:
        """The merged state of all replicas, or else the nodes whose values must be fetched first.

        A replica's clock alone is enough to drop the values that it shows as replaced.
        """
        if self._states and not self.differ:
            return next(iter(self._states.values()))
        known = EMPTY
        for state in self._states.values():
            known = known.merge(state)
        clock = known.clock()
        needed = []
        for node, encoded in self.clocks.items():
            if encoded == MISSING or node in self._states:
                continue
            theirs = self._decoded_clocks.get(encoded) or decode_clock(encoded)
            if theirs.count_unseen_by(clock):
                needed.append(node)
            clock = clock.merge(theirs)
        return needed or known.supersede(clock.superseded_dots())
