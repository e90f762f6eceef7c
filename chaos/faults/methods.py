"""One method for each kind of fault in `verbs.py`, shared by the real and the simulated cluster."""

from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from chaos.faults.fault import DELAY_MS_DEFAULT, FaultSpec

_Fault = TypeVar("_Fault")


class FaultCalls(ABC, Generic[_Fault]):
    """The methods that inject faults. A group of nodes is one string, such as "n1,n2"."""

    @abstractmethod
    def fault(self, words: FaultSpec | str) -> _Fault:
        """Begin the fault that a string describes, such as "split n1,n2 n3,n4,n5"."""

    def split(self, *sides: str) -> _Fault:
        """Cut the links between these sides. Nodes that are not named are another side."""
        return self.fault(FaultSpec.of("split", *sides))

    def cut(self, source: str, target: str, *, one_way: bool = False) -> _Fault:
        """Drop all bytes between two groups; with `one_way`, only those that `source` sends."""
        return self.fault(FaultSpec.of("cut", source, target, one_way=one_way))

    def delay(self, source: str, target: str = "", *, delay_ms: int = DELAY_MS_DEFAULT) -> _Fault:
        """Delay the bytes in both directions between `source` and `target`, or all other nodes."""
        groups = [source, target] if target else [source]
        return self.fault(FaultSpec.of("delay", *groups, delay_ms=delay_ms))

    def kill(self, nodes: str) -> _Fault:
        """End processes with SIGKILL. Their data stays."""
        return self.fault(FaultSpec.of("kill", nodes))

    def pause(self, nodes: str) -> _Fault:
        """Freeze processes with SIGSTOP. Their connections stay open."""
        return self.fault(FaultSpec.of("pause", nodes))

    def lose_replies(self, nodes: str) -> _Fault:
        """Make these nodes execute clients' requests, but close the connection before the reply."""
        return self.fault(FaultSpec.of("lose-replies", nodes))

    def clock(self, nodes: str, offset_s: float) -> _Fault:
        """Set the clocks of these nodes `offset_s` ahead. Real nodes are restarted for this."""
        return self.fault(FaultSpec.of("clock", nodes, offset_s=offset_s))
