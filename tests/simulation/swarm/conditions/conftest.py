"""Fixtures for the tests of conditional writes."""

import pytest

from tests.planted.condition_bugs import conditions_are_not_fenced


@pytest.fixture
def without_terms():
    """Strict conditions rely on the handover and on claims alone, as sloppy ones do."""
    with conditions_are_not_fenced():
        yield
