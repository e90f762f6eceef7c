"""Runs a test with Toxiproxy and with the built-in relay."""

import pytest

from chaos.clusters.proxies.choice import PROXY_CHOICES

with_each_proxy = pytest.mark.parametrize("proxy", PROXY_CHOICES, indirect=True)
