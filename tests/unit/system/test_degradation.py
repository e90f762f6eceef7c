"""Warnings about features that the system denies."""

import errno
from functools import partial

import pytest

from dynamo.storage.disk import readers
from dynamo.storage.disk.lmdb_check import mark_in_use
from dynamo.storage.disk.reserve import write_reserve_file
from dynamo.system import degradation
from dynamo.system.degradation import optional_feature, warn_once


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


def test_warning_includes_remedy_before_logging_is_set_up(monkeypatch, capsys):
    monkeypatch.setattr(degradation.log, "propagate", False)
    warn_once("cannot watch", "denied", "allow it")
    assert capsys.readouterr().err == "cannot watch (denied); allow it\n"


@pytest.mark.parametrize(("code", "warnings"), [(errno.EPERM, 1), (errno.ENOTTY, 0)])
def test_optional_feature_reports_only_unexpected_errors(caplog, code, warnings):
    for _ in range(2):
        with optional_feature("feature is off", "allow it", expected=[errno.ENOTTY]):
            raise OSError(code, "failed")
    assert len(caplog.records) == warnings


@pytest.mark.parametrize(
    ("denied", "use", "feature"),
    [
        ("pathlib.Path.write_bytes", partial(write_reserve_file, partitions=8), "reserve file"),
        ("pathlib.Path.write_text", mark_in_use, "in use"),
        ("dynamo.storage.disk.readers.open_uncached", readers._time_page_read, "time the disk"),
    ],
)
def test_denied_storage_feature_is_reported(tmp_path, monkeypatch, caplog, denied, use, feature):
    def fail(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    with monkeypatch.context() as patch:
        patch.setattr(denied, fail)
        use(tmp_path)
        use(tmp_path)
    [warning] = caplog.records
    assert feature in warning.message
