"""Commands whose standard streams are closed, non-blocking or otherwise unusual."""

import asyncio
import fcntl
import os
import sys
import termios

import pytest

from tests.support.processes import eventually
from tests.unit.commands.responses import CONTEXT, VALUE

pytestmark = pytest.mark.slow

HEADERS = {"X-Riak-Vclock": CONTEXT, "Content-Type": "text/plain"}


async def start(node, command_line, **streams):
    return await asyncio.create_subprocess_exec(
        *("sh", "-c", f'exec "$0" -m dynamo {command_line}', sys.executable),
        env={**os.environ, "DYNAMO_NODES": node.url, "PYTHONIOENCODING": "latin-1"},
        stderr=asyncio.subprocess.PIPE,
        **streams,
    )


async def finish(process):
    async with asyncio.timeout(30):
        _, errors = await process.communicate()
    return process.returncode, errors.decode()


def unread_bytes(pipe):
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


async def test_get_reports_its_exit_status_when_all_streams_are_closed(node):
    node.says(VALUE, body=b"red", headers=HEADERS)
    assert await finish(await start(node, "get b k <&- >&- 2>&-")) == (0, "")


@pytest.mark.parametrize(
    ("command_line", "error"),
    [
        ("put b k - <&-", "cannot read standard input"),
        ("user add ann --choose 0>/dev/null", "cannot read standard input"),
        ("dump - >&-", "standard output is closed"),
    ],
)
async def test_command_fails_before_any_request_if_its_data_stream_is_unusable(
    node, command_line, error
):
    status, errors = await finish(await start(node, command_line))
    assert (status, error in errors, errors.count("\n"), node.asked) == (1, True, 1, [])


async def test_text_is_escaped_if_the_output_encoding_cannot_represent_it(node):
    node.reports("/buckets/b/props", {"props": {"ключ": 1}})
    process = await start(node, "bucket show b", stdout=asyncio.subprocess.PIPE)
    output = await process.stdout.read()
    assert (await finish(process), output) == ((0, ""), b"\\u043a\\u043b\\u044e\\u0447: 1\n")


async def test_put_reads_non_blocking_input_to_its_end(node):
    node.says("POST /buckets/b/keys/k", status=204)
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    with os.fdopen(reading, "rb") as source, os.fdopen(writing, "wb", buffering=0) as sink:
        sink.write(b"first ")
        process = await start(node, "put b k -", stdin=source)

        async def is_drained():
            return unread_bytes(source) == 0

        await eventually(is_drained, within_s=30, what="the command reads its input")
        sink.write(b"second")
    assert await finish(process) == (0, "")
    assert node.asked[-1][3] == b"first second"


async def test_get_writes_the_whole_value_to_non_blocking_output(node):
    value = bytes(2**20)
    node.says(VALUE, body=value, headers=HEADERS)
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with os.fdopen(reading, "rb") as source:
        with os.fdopen(writing, "wb") as sink:
            process = await start(node, "get b k", stdout=sink)

        async def has_output():
            return unread_bytes(source) > 0

        await eventually(has_output, within_s=30, what="the command fills the pipe")
        assert await asyncio.to_thread(source.read) == value
    assert await finish(process) == (0, "")
