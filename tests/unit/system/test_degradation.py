"""Warnings about features that the system denies."""

import pytest

from dynamo.system import degradation
from dynamo.system.degradation import warn_once


@pytest.fixture(autouse=True)
def _nothing_reported(monkeypatch):
    monkeypatch.setattr(degradation, "_reported", set())


def test_each_message_is_logged_once(caplog):
    for message in ("first", "second", "first"):
        warn_once(message, OSError("denied"), "allow it")
    assert [(it.levelname, it.message, it.reason, it.remedy) for it in caplog.records] == [
        ("WARNING", "first", "denied", "allow it"),
        ("WARNING", "second", "denied", "allow it"),
    ]
