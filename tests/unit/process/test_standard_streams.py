"""Output streams that never block on a slow reader."""

import os
import threading

import pytest

from dynamo.process import standard_streams
from dynamo.process.standard_streams import BackgroundWriter


@pytest.mark.parametrize("blocking", [True, False])
def test_stalled_reader_gets_whole_lines_and_drops_are_counted(monkeypatch, caplog, blocking):
    monkeypatch.setattr(standard_streams, "LINES_MAX", 10)
    monkeypatch.setattr(standard_streams, "DRAIN_S_MAX", 30)
    lines = [b"%03d" % number * 10_000 + b"\n" for number in range(100)]
    reading, writing = os.pipe()
    os.set_blocking(writing, blocking)
    writer = BackgroundWriter(writing)
    for line in lines:
        writer.write(line)

    def finish():
        writer.drain()
        os.close(writing)

    threading.Thread(target=finish).start()
    with open(reading, "rb") as reader:
        got = reader.readlines()
    assert got == [line for line in lines if line in got]
    assert 10 <= len(got) < 100
    assert sum(record.lines for record in caplog.records) == 100 - len(got)
