"""The lab's output in encodings that lack its symbols."""

import io

import pytest

from chaos.report.encoding import enable_ascii_fallback


@pytest.mark.parametrize(
    ("encoding", "expected"),
    [
        ("ascii", b'+ "?" \xff'),
        ("latin-1", b'+ "\xe9" \xff'),
        ("utf-8", "✔ “é” ".encode() + b"\xff"),
    ],
)
def test_only_unencodable_characters_are_substituted(encoding, expected, monkeypatch):
    stream = io.TextIOWrapper(output := io.BytesIO(), encoding, write_through=True)
    monkeypatch.setattr("sys.stdout", stream)
    monkeypatch.setattr("sys.stderr", None)
    enable_ascii_fallback()
    stream.write("✔ “é” \udcff")
    assert output.getvalue() == expected
