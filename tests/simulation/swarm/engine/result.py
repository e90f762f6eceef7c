"""The outcome of one simulation."""

from collections import Counter
from dataclasses import dataclass, field

from tests.simulation.support.checks import Violation


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """What happened in one seed.

    Attributes:
        replay: the command that runs it again, if `runner.run` has drawn its plan.
        violations: the rules that were broken.
        known: the violations that are symptoms of an open bug, by the name of that bug.
        digest: the hash of the trace.
        trace: the trace as text.
        seen: event counts: faults, outcomes of requests, and the nodes' metrics.
        met: the pairs of parts that were active at the same time.
        troubles: the number of faults.
        callbacks: the number of event loop callbacks, which measures the cost.
        virtual_s: the duration on the virtual clock.
    """

    replay: str = ""
    violations: list[Violation]
    known: dict[str, list[Violation]] = field(default_factory=dict)
    digest: str
    trace: str
    seen: Counter[str]
    met: frozenset[tuple[str, str]] = frozenset()
    troubles: int
    callbacks: int
    virtual_s: float

    @classmethod
    def of(cls, world, **fields) -> "Result":
        """The result of a simulation that has just ended."""
        return cls(
            digest=world.trace.digest(),
            trace=str(world.trace),
            callbacks=world.loop.callbacks_run,
            virtual_s=world.loop.time(),
            **fields,
        )

    @property
    def broken_rules(self) -> set[str]:
        return {violation.rule for violation in self.violations}

    def __str__(self) -> str:
        broken = "\n".join(map(str, self.violations))
        return f"{broken}\nreplay: {self.replay}" if self.replay else broken
