import os
from pathlib import Path

from dynamo.node.reports import machine
from dynamo.node.reports.machine import machine_metrics


def test_load_average_is_scaled_by_256(monkeypatch):
    monkeypatch.setattr(os, "getloadavg", lambda: (0.5, 1.0, 2.25))
    metrics = machine_metrics(Path("/"))
    assert [metrics[f"cpu_avg{minutes}"] for minutes in (1, 5, 15)] == [128, 256, 576]


def test_disk_usage_is_reported_in_kib_and_percent(tmp_path):
    disks = machine_metrics(tmp_path)["disk"]
    assert isinstance(disks, list)
    [disk] = disks
    size, used = disk["size"], disk["used"]
    assert list(disk) == ["id", "size", "used"]
    assert disk["id"] == str(tmp_path)
    assert isinstance(size, int)
    assert isinstance(used, int)
    assert size > 0
    assert 0 <= used <= 100


def test_unavailable_metrics_default_to_zero(monkeypatch):
    def fails():
        raise OSError

    monkeypatch.setattr(os, "getloadavg", fails)
    monkeypatch.setattr(machine, "read_resident_memory", lambda: None)
    metrics = machine_metrics(Path("/nosuch"))
    assert (metrics["disk"], metrics["memory_total"], metrics["cpu_avg1"]) == ([], 0, 0)
