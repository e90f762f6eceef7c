"""A client takes its endpoints from its argument, the environment or the default."""

import asyncio

import pytest

from dynamo import Client, ConfigError, SyncClient
from dynamo.client.addresses import endpoint_urls
from tests.unit.client.scripted import node, says


@pytest.mark.parametrize(
    ("given", "variable", "urls"),
    [
        (None, "", ["http://127.0.0.1:8098"]),
        (None, "https://a:1, b:2", ["https://a:1", "http://b:2"]),
        ("http://a:1", "malformed", ["http://a:1"]),
        ("http://a:1,http://b:2", "", ["http://a:1", "http://b:2"]),
        ([], "http://a:1", []),
    ],
)
def test_argument_overrides_variable_which_overrides_default(monkeypatch, given, variable, urls):
    monkeypatch.setenv("DYNAMO_NODES", variable)
    assert endpoint_urls(given) == urls


@pytest.mark.parametrize("variable", ["8098", "http://a:1,", "http://ann:secret,x@a:1"])
def test_malformed_variable_is_named_without_quoting_a_password(monkeypatch, variable):
    monkeypatch.setenv("DYNAMO_NODES", variable)
    with pytest.raises(ConfigError, match="DYNAMO_NODES") as failed:
        SyncClient()
    assert "secret" not in str(failed.value)


async def test_both_clients_connect_without_arguments(monkeypatch):
    def read_stats():
        with SyncClient() as client:
            return client.stats()

    async with node(says(200, b'{"up": 1}')) as one:
        monkeypatch.setenv("DYNAMO_NODES", one.url)
        async with Client() as client:
            assert await client.stats() == await asyncio.to_thread(read_stats) == {"up": 1}
