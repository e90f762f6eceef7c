"""Fixtures for the lab's unit tests."""

import pytest


@pytest.fixture
def instant_retries(monkeypatch):
    """The lab retries its own requests twice, without pausing."""
    monkeypatch.setattr("chaos.clusters.local.retries.PAUSES_S", (0.0, 0.0))
