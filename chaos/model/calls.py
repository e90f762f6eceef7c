"""A method for each verb of `verbs.py`, which the real and the simulated cluster share."""

from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from chaos.model.verbs import DELAY_MS_DEFAULT, FaultSpec

_Fault = TypeVar("_Fault")


class FaultCalls(ABC, Generic[_Fault]):
    """Begins faults. A group of nodes is one text, such as "n1,n2"."""

    @abstractmethod
    def fault(self, words: FaultSpec | str) -> _Fault:
        """Begin a fault that is given in words, such as "split n1,n2 n3,n4,n5"."""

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
        """These nodes carry out clients' requests, and the connection closes before the reply."""
        return self.fault(FaultSpec.of("lose-replies", nodes))

    def clock(self, nodes: str, offset_s: float) -> _Fault:
        """Set the clocks of these nodes so far ahead. Real nodes restart for that."""
        return self.fault(FaultSpec.of("clock", nodes, offset_s=offset_s))
