"""Prints the verdict on a history of operations: the rules that decide it, then the others."""

from typing import Final

from rich.console import Console
from rich.text import Text

from chaos.checkers.history.judging import LEVELS, HistoryRuleOutcomes, verdict_for_level
from chaos.checkers.history.reading import OperationHistory
from chaos.checkers.outcomes import LabVerdict, RuleOutcome
from chaos.report.sentences import describe_outcome
from chaos.report.words import make_printable
from dynamo.core.reports.wording import pluralize

_SIGNS: Final = {
    LabVerdict.PASS: ("✔", "PASS", "green"),
    LabVerdict.FAIL: ("✘", "FAIL", "red"),
    LabVerdict.INVALID: ("?", "UNDECIDED", "yellow"),
}
"""`LabVerdict.INVALID` is shown as UNDECIDED, since the file is valid but inconclusive."""


def show_history_verdict(
    console: Console, name: str, history: OperationHistory, judged: HistoryRuleOutcomes, level: str
) -> None:
    """Print the verdict on the history file `name`, for the expected consistency `level`."""
    sign, verdict, colour = _SIGNS[verdict_for_level(judged, level)]
    title = Text(f"{sign} {verdict} ", style=f"bold {colour}")
    title.append(make_printable(f"{name}: {_size(history)}"), style="bold")
    console.print(title, soft_wrap=True)
    decisive = [outcome for outcome in judged.rules if outcome.rule in LEVELS[level]]
    others = [outcome for outcome in judged.rules if outcome.rule not in LEVELS[level]]
    for heading, outcomes in (
        (f"Expected: {level}", decisive),
        ("Other checks (not required)", others),
    ):
        console.print()
        console.print(Text(heading, style="bold"))
        for outcome in outcomes:
            _show_rule(console, outcome)
    if judged.remark:
        console.print()
        console.print(Text(judged.remark))


def _size(history: OperationHistory) -> str:
    clients = {operation.client for operation in history.operations}
    keys = {operation.key for operation in history.operations}
    return (
        f"{pluralize(len(history.operations), 'operation')} by {pluralize(len(clients), 'client')}"
        f" on {pluralize(len(keys), 'key')}"
    )


def _show_rule(console: Console, outcome: RuleOutcome) -> None:
    sign, _, colour = _SIGNS[outcome.verdict]
    console.print(Text(sign, style=colour).append(f" {outcome.statement}", style="not dim"))
    for line in Text(make_printable(describe_outcome(outcome)), style="dim").wrap(
        console, console.width - 2
    ):
        line.rstrip()
        console.print(Text("  ").append_text(line))
