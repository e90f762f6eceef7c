"""Parsing the `X-Dynamo-Warning` header."""

import pytest

from dynamo.core.support.warning_codes import WarningCode, parse_warning_codes, split_warnings


def test_every_declared_code_is_parsed():
    warnings = [f"{code}: a cause; a remedy" for code in WarningCode]
    header = "; ".join(warnings)
    assert split_warnings(header) == warnings
    assert parse_warning_codes(header) == set(WarningCode)


@pytest.mark.parametrize(
    ("header", "codes"),
    [
        ("", set()),
        ("future-code: x; foreign-context: y", {"future-code", "foreign-context"}),
        ("ignored-header: x, no-value-found: y", {"ignored-header", "no-value-found"}),
        ("unknown-parameter: not-retryable has no effect", {"unknown-parameter"}),
    ],
)
def test_codes_are_found_at_the_start_of_each_warning(header, codes):
    assert parse_warning_codes(header) == codes
