"""A client that reads slowly from a real socket is not mistaken for one that has stalled."""

import asyncio
import random
import select
import socket
import time
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace

import pytest

from dynamo.api.client_source import ClientSource
from dynamo.api.memory.buffers import ClientBuffers

pytestmark = [pytest.mark.linux, pytest.mark.slow]

SETTLING_S = 0.3
"""Longer than the kernel delays an acknowledgement."""


@pytest.fixture
def full_connection():
    """The node's and the client's socket, after the node has filled the buffers of both."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2**14)
        client.settimeout(10)
        client.connect(listener.getsockname())
        node, _ = listener.accept()
        with node:
            node.setblocking(False)
            with suppress(BlockingIOError):
                while True:
                    node.send(bytes(2**16))
            time.sleep(SETTLING_S)
            yield node, client


def read_exactly(client, size_bytes):
    while size_bytes:
        size_bytes -= len(client.recv(size_bytes))


@pytest.mark.parametrize("seed", range(2))
def test_reader_counts_as_stalled_only_while_it_reads_nothing(full_connection, seed):
    node, client = full_connection
    source = ClientSource(traffic=None, logins=None, protocol="http", host="127.0.0.1")
    source.attach(asyncio.Transport({"socket": node}), has_more_input=bool)
    source.link = SimpleNamespace(
        unsent_bytes=40 * 2**20, sent_bytes=50 * 2**20, is_executing=False
    )
    reservation = source.reserve_in(ClientBuffers(2**30, Counter()))
    reservation.record_tick(is_node_busy=False)
    stalled_ticks = 0
    for is_reading in random.Random(seed).sample([True, True, False, False, False], k=5):
        if is_reading:
            read_exactly(client, 2**16)
            time.sleep(SETTLING_S)
            stalled_ticks = 0
        else:
            stalled_ticks += 1
        reservation.record_tick(is_node_busy=False)
        assert reservation.stalled_ticks == stalled_ticks
    _, writable, _ = select.select([], [node], [], 0)
    assert not writable, "the socket must stay full, so that only its send queue shows progress"
