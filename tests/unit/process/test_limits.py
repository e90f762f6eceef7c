"""Limits of the process that are too low for a node."""

import resource
import threading
from pathlib import Path

import pytest

from dynamo.errors import StartupError
from dynamo.process import limits
from dynamo.settings.schema import NodeConfig

CONFIG = NodeConfig(node_id="n1", data_dir=Path("data"), map_bytes_max=2**32)


def limit(monkeypatch, kind, value):
    def getrlimit(asked):
        return (value if asked == kind else resource.RLIM_INFINITY,) * 2

    monkeypatch.setattr(resource, "getrlimit", getrlimit)
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)


@pytest.mark.parametrize(
    ("kind", "low", "enough", "remedy"),
    [
        (resource.RLIMIT_NOFILE, 20, 200, "ulimit -n"),
        (resource.RLIMIT_AS, 2**31, 2**34, "map_bytes_max.*ulimit -v"),
    ],
)
def test_insufficient_limit_is_reported(monkeypatch, kind, low, enough, remedy):
    limit(monkeypatch, kind, enough)
    limits.require_sufficient_limits(CONFIG)
    limit(monkeypatch, kind, low)
    with pytest.raises(StartupError, match=remedy):
        limits.require_sufficient_limits(CONFIG)


def test_thread_limit_is_reported(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(StartupError, match="ulimit -u"):
        limits.require_sufficient_limits(CONFIG)


@pytest.mark.parametrize(("file_bytes", "count"), [(2**31, 1), (2**32, 0)])
def test_file_size_limit_below_store_size_warns(monkeypatch, file_bytes, count):
    limit(monkeypatch, resource.RLIMIT_FSIZE, file_bytes)
    assert len(list(limits.limit_warnings(CONFIG))) == count
