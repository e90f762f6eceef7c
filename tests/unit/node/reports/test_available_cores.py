"""A container's CPU quota limits the cores that a node reports."""

import os

import pytest

from dynamo.system.processes import count_available_cores


@pytest.mark.parametrize(
    ("quota", "cores"), [("max 100000", 8), ("250000 100000", 2), ("50000 100000", 1), ("", 8)]
)
def test_available_cores_respect_quota(tmp_path, monkeypatch, quota, cores):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(8), raising=False)
    (tmp_path / "cpu.max").write_text(quota)
    assert count_available_cores(tmp_path / "cpu.max") == cores
