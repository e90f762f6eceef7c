"""A reset is distinguished from a normal close, with the `poll` of Linux and that of macOS."""

import select
import socket
from select import poll

import pytest

from dynamo.system.sockets import LINGER_RESET, has_hung_up, is_reset
from tests.unit.http.nodes import until

ANY_CLOSE = getattr(select, "POLLRDHUP", select.POLLHUP)


class MacPoll:
    """Ignores POLLERR, and reports both a reset and a normal close as POLLHUP."""

    def __init__(self):
        self._poll = poll()

    def register(self, descriptor, mask):
        if mask & select.POLLHUP:
            self._poll.register(descriptor, ANY_CLOSE)

    def poll(self, timeout_ms):
        return [(descriptor, select.POLLHUP) for descriptor, _ in self._poll.poll(timeout_ms)]


@pytest.mark.parametrize("new_poll", [poll, MacPoll])
@pytest.mark.parametrize("resets", [False, True], ids=["close", "reset"])
async def test_only_a_reset_is_reported(monkeypatch, new_poll, resets):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as accepted,
    ):
        client.sendall(b"request")
        assert not is_reset(accepted.fileno())
        if resets:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        client.close()
        await until(lambda: has_hung_up(accepted.fileno()))
        monkeypatch.setattr(select, "poll", new_poll)
        assert is_reset(accepted.fileno()) == resets
