"""The proxy server of the demo's tests: Toxiproxy, unless a test asks for both in turn."""

import pytest

from tests.lab.conftest import toxiproxy_bin  # noqa: F401  a fixture
from tests.support.toxiproxy_python import toxiproxy_python  # noqa: F401  a fixture


@pytest.fixture(scope="module")
def proxy(request):
    """Its scope makes pytest group the tests, so that `dynamo_cluster` seldom has to start anew."""
    return getattr(request, "param", "toxiproxy")


@pytest.fixture(autouse=True)
def choose_proxy(proxy, request, monkeypatch):
    """Chooses as a user does. With `toxiproxy`, a cluster fails if it cannot use that."""
    monkeypatch.setenv("CHAOS_PROXY", proxy)
    if proxy == "toxiproxy":
        monkeypatch.setenv("TOXIPROXY_BIN", str(request.getfixturevalue("toxiproxy_bin")))
