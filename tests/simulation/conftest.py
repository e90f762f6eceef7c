"""Fixtures for all simulations."""

import pytest

from dynamo.node.peers.straggler_detector import StragglerDetector


@pytest.fixture
def without_hedging(monkeypatch):
    """Act as if `hedge_delay_s` were 0, for scenarios in which requests must wait for a node."""
    always_false = property(lambda _detector: False, lambda _detector, _value: None)
    monkeypatch.setattr(StragglerDetector, "is_hedging", always_false, raising=False)
