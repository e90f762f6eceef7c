"""A method for each kind of fault, shared by the fixtures of real and of simulated nodes."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Generic, TypeVar

from chaos.faults.fault import Fault
from chaos.faults.kinds import DELAY_MS_DEFAULT, KINDS

_Active = TypeVar("_Active")


class FaultMethods(ABC, Generic[_Active]):
    """The methods that inject faults. Pass a group of nodes as one string, such as "n1,n2".

    Every kind in `KINDS` has a method, such as `fill_disk("n1")`. The methods with named parameters
    are defined below, and `__getattr__` provides the rest. With `every_s` and `lasts_s`, a fault
    repeats until it is ended.
    """

    @abstractmethod
    def fault(self, words: Fault | str) -> _Active:
        """Inject the fault described by a string, such as "split n1,n2 n3,n4,n5"."""

    def __getattr__(self, name: str) -> Callable[..., _Active]:
        kind = name.replace("_", "-")
        if kind not in KINDS:
            raise AttributeError(f"{type(self).__name__} has no attribute {name!r}", name=name)
        return lambda *groups, **options: self.fault(Fault.of(kind, *groups, **options))

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *(kind.replace("-", "_") for kind in KINDS)})

    def cut(self, source: str, target: str, *, one_way: bool = False, **options: object) -> _Active:
        """Drop all bytes between two groups; with `one_way`, only those that `source` sends."""
        return self.fault(Fault.of("cut", source, target, one_way=one_way, **options))

    def split(self, *sides: str, **options: object) -> _Active:
        """Partition the network into these sides. Any unnamed nodes form an additional side."""
        return self.fault(Fault.of("split", *sides, **options))

    def delay(
        self,
        source: str,
        target: str = "",
        *more: str,
        delay_ms: int = DELAY_MS_DEFAULT,
        **options: object,
    ) -> _Active:
        """Delay traffic both ways between `source` and `target` (default: all other nodes)."""
        groups = [source, target, *more] if target else [source]
        return self.fault(Fault.of("delay", *groups, delay_ms=delay_ms, **options))

    def kill(self, nodes: str, **options: float) -> _Active:
        """Kill the nodes with SIGKILL. Their data is kept."""
        return self.fault(Fault.of("kill", nodes, **options))

    def pause(self, nodes: str, **options: float) -> _Active:
        """Freeze the nodes with SIGSTOP. Their connections stay open."""
        return self.fault(Fault.of("pause", nodes, **options))

    def lose_replies(self, nodes: str, **options: float) -> _Active:
        """Make these nodes execute clients' requests, but close the connection before the reply."""
        return self.fault(Fault.of("lose-replies", nodes, **options))

    def clock(self, nodes: str, offset_s: float, **options: float) -> _Active:
        """Set the nodes' clocks ahead by `offset_s` seconds. This restarts real nodes."""
        return self.fault(Fault.of("clock", nodes, offset_s=offset_s, **options))
