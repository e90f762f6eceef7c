"""Polling a slow-starting server backs off to save CPU time."""

import pytest

from dynamo.errors import StartupError
from dynamo.local.server_process import ServerProcess


class SilentServer(ServerProcess):
    url, pid, _spawn = "http://n1", 1, None
    ping_count = 0

    async def _answers(self):
        self.ping_count += 1
        return False


async def test_readiness_polling_backs_off(tmp_path):
    server = SilentServer("n1", tmp_path / "log")
    with pytest.raises(StartupError, match="timed out"):
        await server.wait_until_ready(3)
    assert server.ping_count < 40  # 60 at the first pace
