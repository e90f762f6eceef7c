"""`node_confirms` where nodes share machines: the nodes that answer must be on so many machines.

These tallies add that to the others, and count over both sets of a partition that moves. A request
uses them only if it needs two machines or more, so other requests pay nothing for it.
"""

from collections.abc import Iterable, Mapping

from dynamo.core.ids import NodeId
from dynamo.core.quorum import ReadTally, Shortfall, Tally, Verdict, WriteTally, joined


class Confirms:
    """Counts the machines that have answered one request.

    A node is known by its place and by whether it is the primary. Of two stand-ins for one place,
    the first fails before the second answers.
    """

    def __init__(self, needed: int, machines: Mapping[NodeId, str]) -> None:
        self._needed = needed
        self._machines = machines
        self._waiting: list[tuple[str, bool, str]] = []
        self._answered: dict[str, str] = {}

    def asked(self, node: str, place: str) -> None:
        """A node was asked, in its own place or in that of a primary."""
        self._waiting.append((place, node == place, self._machines[NodeId(node)]))

    def ended(self, place: str, *, primary: bool, has_answered: bool) -> None:
        """The node in a place has answered or failed."""
        asked = next(one for one in self._waiting if one[:2] == (place, primary))
        self._waiting.remove(asked)
        if has_answered:
            self._answered[place] = asked[2]

    def retracted(self, place: str) -> None:
        """The answer of the node in a place does not count any more."""
        del self._answered[place]

    def _count(self, *, with_waiting: bool) -> int:
        waiting = [machine for _, _, machine in self._waiting] if with_waiting else []
        return len({*self._answered.values(), *waiting})

    @property
    def verdict(self) -> Verdict:
        """What the replies so far decide."""
        if self._count(with_waiting=False) >= self._needed:
            return Verdict.MET
        return Verdict.LOST if self._count(with_waiting=True) < self._needed else Verdict.PENDING

    def shortfall(self, *, before_sending: bool) -> Shortfall:
        """The machines that have answered, or before anything was sent those that can be asked."""
        return Shortfall("node_confirms", self._needed, self._count(with_waiting=before_sending))


class _MachineTally(Tally):
    """Tells `confirms` whom a request asks first."""

    confirms: Confirms

    def asked_all(self, slots: Iterable[tuple[str, str | None]]) -> None:
        slots = [*slots]
        super().asked_all(slots)
        for node, stands_in_for in slots:
            self.confirms.asked(node, stands_in_for or node)


class MachineWriteTally(_MachineTally, WriteTally):
    """Counts the machines that have stored a write, besides the nodes."""

    def replaced(self, place: str, stand_in: str) -> None:
        super().replaced(place, stand_in)
        self.confirms.asked(stand_in, place)

    def stored(self, *, primary: bool, place: str = "") -> None:
        super().stored(primary=primary, place=place)
        self.confirms.ended(place, primary=primary, has_answered=True)

    def failed(self, *, primary: bool, place: str = "") -> None:
        super().failed(primary=primary, place=place)
        self.confirms.ended(place, primary=primary, has_answered=False)

    @property
    def verdict(self) -> Verdict:
        """Met if both nodes and machines are enough."""
        return joined([super().verdict, self.confirms.verdict])

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """What the nodes lack if they are too few, else what the machines lack."""
        if super().verdict is Verdict.LOST:
            return super().shortfall(before_sending=before_sending)
        return self.confirms.shortfall(before_sending=before_sending)


class MachineReadTally(_MachineTally, ReadTally):
    """Counts the machines that have answered a read, besides the nodes. "Not found" counts."""

    def found(self, *, primary: bool, place: str = "") -> None:
        super().found(primary=primary, place=place)
        self.confirms.ended(place, primary=primary, has_answered=True)

    def missing(self, *, primary: bool, place: str = "") -> None:
        super().missing(primary=primary, place=place)
        self.confirms.ended(place, primary=primary, has_answered=True)

    def failed(self, *, primary: bool, place: str = "") -> None:
        super().failed(primary=primary, place=place)
        self.confirms.ended(place, primary=primary, has_answered=False)

    def retracted(self, *, primary: bool, place: str = "") -> None:
        super().retracted(primary=primary, place=place)
        self.confirms.retracted(place)

    @property
    def verdict(self) -> Verdict:
        """Met if both nodes and machines are enough.

        Nodes that lack the key lose a read, which then means "not found". That needs the machines
        too, so it waits for them.
        """
        machines = self.confirms.verdict
        if machines is Verdict.PENDING and super().may_be_not_found:
            return machines
        return joined([super().verdict, machines])

    @property
    def only_not_found(self) -> bool:
        """The same as for nodes, if enough machines have answered."""
        return super().only_not_found and self.confirms.verdict is Verdict.MET

    @property
    def may_be_not_found(self) -> bool:
        """The same as for nodes, if enough machines have answered."""
        return super().may_be_not_found and self.confirms.verdict is Verdict.MET

    def shortfall(self, *, before_sending: bool = False) -> Shortfall:
        """What the nodes lack if they are too few, else what the machines lack."""
        if super().verdict is Verdict.LOST:
            return super().shortfall(before_sending=before_sending)
        return self.confirms.shortfall(before_sending=before_sending)
