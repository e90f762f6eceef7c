"""Number formatting."""

import pytest

from chaos.report.words import NOTHING, format_number


@pytest.mark.parametrize(
    ("value", "shown"),
    [(0.126, "0.13 s"), (2.0, "2 s"), (2.34, "2.3 s"), (1234.5, "1,234 s"), (0.0, "0 s")],
)
def test_format_number_rounds_to_significant_digits(value: float, shown: str) -> None:
    assert format_number(value, "s") == shown


@pytest.mark.parametrize("value", [None, float("inf"), float("nan")])
def test_format_number_uses_placeholder_for_missing_or_infinite(value: float | None) -> None:
    assert format_number(value, "s") == NOTHING
