"""Isolates the tests that use `toxiproxy-python` directly from each other and the environment."""

import pytest
from toxiproxy.api import APIConsumer


@pytest.fixture
def toxiproxy_python(monkeypatch):
    """Bypass `$http_proxy`, and restore the server's address, which the library keeps globally."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(APIConsumer, "host", APIConsumer.host)
    monkeypatch.setattr(APIConsumer, "port", APIConsumer.port)
