"""Stored data is escaped on a terminal and written unchanged to a pipe."""

import asyncio
import io
import sys
from contextlib import suppress

import pytest

from dynamo import Client
from dynamo.cli import main
from dynamo.commands.printing import new_table
from dynamo.terminal.console import plain_console
from dynamo.terminal.text import escape_terminal_output
from tests.support.http_client import serving
from tests.unit.http.nodes import running

CONTROLS = "\x1b]0;title\x07\x9b2J\r\u202e"


class Screen(io.BytesIO):
    name = "screen"

    def isatty(self):
        return True


def attached(patch, output):
    for name in ("stdout", "stderr"):
        patch.setattr(sys, name, io.TextIOWrapper(output, "utf-8", write_through=True))


def printed(words, kind):
    with pytest.MonkeyPatch.context() as patch:
        attached(patch, output := kind())
        with suppress(SystemExit):
            main(words)
        return output.getvalue()


async def test_commands_escape_control_characters_on_terminal():
    odd = f"odd{CONTROLS}"
    async with running() as node, serving(node) as server:
        url = f"http://127.0.0.1:{server.port}"
        async with Client([url]) as client:
            bucket = client.bucket(odd)
            properties = {odd: odd, "n_val": 1, "allow_mult": True}
            await bucket.set_properties(properties, allow_unknown=True)
            for key, body in ((odd, odd), ("twice", odd), ("twice", "other")):
                await bucket.put(key, body.encode(), content_type="text/plain")

        async def output(*words, kind=Screen):
            return await asyncio.to_thread(printed, [*words, "--node", url], kind)

        for words in (
            ("get", odd, odd),
            ("get", odd, "twice"),
            ("get", odd, odd, "--type", odd),
            ("keys", odd),
            ("buckets",),
            ("bucket", "show", odd),
            ("bucket-type", "status", odd),
            ("export", odd, "-", "--format", "csv"),
        ):
            shown = (await output(*words)).decode().replace("\r\n", "\n")
            shown = shown.replace("\x1b[K", "")  # the commands' own, which erases their progress
            assert "odd" in shown, words
            assert not set(shown) & set("\x1b\x07\x9b\r\u202e"), words
        assert await output("get", odd, odd, kind=io.BytesIO) == odd.encode()


def test_escaping_preserves_text_and_table_styles(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    attached(monkeypatch, screen := Screen())
    escape_terminal_output()
    for byte in "grün\t".encode() + b"\xff\n":
        sys.stdout.buffer.write(bytes([byte]))
    assert screen.getvalue().decode() == "grün\t\\xff\n"
    table = new_table("name")
    table.add_row(CONTROLS)
    plain_console().print(table)
    assert b"\x1b[1mname" in screen.getvalue()
    assert b"\x1b]" not in screen.getvalue()


async def test_valid_commands_do_not_cause_warnings_from_the_node():
    async with running() as node, serving(node) as server:
        url = f"http://127.0.0.1:{server.port}"
        for words in (("bucket", "update", "b", '{"n_val": 1}'), ("bucket", "show", "b")):
            output = await asyncio.to_thread(printed, [*words, "--node", url], io.BytesIO)
            assert output.startswith((b"b updated", b"allow_mult")), output
