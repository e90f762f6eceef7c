"""What tests of conclusions look for, and looks at single nodes to conclude from."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import astuple

from chaos.checkers.findings import Findings, ReportTable
from chaos.checkers.outcomes import Rule, RuleOutcome
from chaos.checkers.recordings.recording import ClusterSample
from chaos.report.sentences import describe_findings
from chaos.report.tables import format_table
from tests.unit.chaos.checkers.histories import sample


def rule(findings: Findings, which: Rule, trial: str = "t") -> RuleOutcome:
    """What came of one of the rules."""
    _require_reportable(findings)
    return next(one for one in findings.rules if (one.rule, one.trial) == (which.name, trial))


def measured(findings: Findings) -> dict[str, float | None]:
    """The measurements by name."""
    _require_reportable(findings)
    return {one.name: one.measured for one in findings.measurements}


def observed(findings: Findings, *names: str) -> list[tuple]:
    """These values, of each observation that has them all."""
    _require_reportable(findings)
    own = [one.values for one in findings.observations if one.values.keys() >= set(names)]
    return [tuple(values[name] for name in names) for values in own]


def rows(table: ReportTable) -> list[tuple]:
    return [tuple(record.values()) for record in table.records]


def _require_reportable(findings: Findings) -> None:
    """A template that names a value which is not there would only fail in the report."""
    assert "{" not in describe_findings(findings)
    assert msgspec.json.encode(findings, enc_hook=float)
    for table in findings.tables:
        format_table(*astuple(table))


def looked(at_s: float, **nodes: Mapping[str, float]) -> ClusterSample:
    """A look at nodes that are all well but for these figures of theirs."""
    usual = sample(at_s)
    return msgspec.structs.replace(
        usual, nodes={node: {**seen, **nodes.get(node, {})} for node, seen in usual.nodes.items()}
    )
