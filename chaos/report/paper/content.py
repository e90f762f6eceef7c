"""The content of one section of the report, as plain data. Needs no optional packages."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from chaos.report.tables import TextTable

REAL: Final = "measured on real nodes"
SIMULATED: Final = "simulated"
CALCULATED: Final = "calculated"


class Conclusion(StrEnum):
    """Whether our results support one of the paper's findings."""

    REPRODUCED = "reproduced"
    NOT_REPRODUCED = "not reproduced"
    INCONCLUSIVE = "inconclusive"


class Check(NamedTuple):
    """Evidence of whether a variant took effect."""

    passed: bool
    evidence: str


@dataclass(frozen=True, slots=True)
class Comparison:
    """One of the paper's findings, and our corresponding result."""

    finding: str
    result: str
    criterion: str
    conclusion: Conclusion
    source: str = REAL

    def require(self, *checks: Check) -> "Comparison":
        """Return this comparison, marked as inconclusive if any of the checks failed."""
        if all(check.passed for check in checks):
            return self
        result = f"{self.result} A check that this result depends on failed."
        return replace(self, result=result, conclusion=Conclusion.INCONCLUSIVE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Panel:
    """A grouped chart. Each series has one value per group, or None for too few samples.

    Attributes:
        ranges: for each value, the lowest and highest result of a single round. With ranges,
            values are drawn as points on a logarithmic scale. Otherwise they are drawn as bars.
    """

    title: str
    x_label: str
    groups: Sequence[str]
    series: Mapping[str, Sequence[float | None]]
    ranges: Mapping[str, Sequence[tuple[float, float] | None]] | None = None
    source: str = REAL


@dataclass(frozen=True, slots=True, kw_only=True)
class SectionReport:
    """The results of one section.

    Attributes:
        panels: the chart's panels, row by row.
        violations: the store's invariants that were violated during the measurement.
    """

    method: str
    comparisons: Sequence[Comparison]
    checks: Sequence[Check]
    panels: Sequence[Sequence[Panel]]
    tables: Sequence[TextTable]
    violations: Sequence[str] = ()
