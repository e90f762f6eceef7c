"""What the client logs about failing endpoints."""

import asyncio
import logging

from dynamo import Client
from dynamo.client.network.endpoint_log import REPEAT_S
from dynamo.client.network.endpoints import EndpointSelector
from tests.unit.client.scripted import STORED, node, refusing_url, says, shows


async def test_dead_endpoint_is_reported_once(caplog):
    caplog.set_level(logging.INFO, "dynamo.client")
    dead = refusing_url()
    async with node(shows()) as one, Client([dead, one.url]) as client:
        for _ in range(20):
            await client.bucket("b").get("k")
            await asyncio.sleep(1)
    [warning] = [record for record in caplog.records if record.levelno == logging.WARNING]
    assert dead in warning.getMessage()
    assert any(dead in text and "retrying" in text for text in caplog.messages)
    assert len(caplog.records) <= 3


async def test_log_omits_credentials_keys_values_and_response_text(caplog):
    caplog.set_level(logging.DEBUG, "dynamo.client")
    async with (
        node(says(503, b"secret", X_Dynamo_Definite="true")) as one,
        node(STORED) as two,
        Client([one.url, two.url], user="secret", password="secret") as client,
    ):
        await client.bucket("secret").put("secret", b"secret")
    assert "503" in caplog.text
    assert "secret" not in repr([vars(record) for record in caplog.records])


def test_flapping_endpoint_is_reported_once_per_interval(caplog):
    caplog.set_level(logging.INFO, "dynamo.client")
    endpoints = EndpointSelector(["http://n1:1"], rest_s=1)
    for step in range(200):
        endpoints.record_outcome("http://n1:1", step * REPEAT_S / 100, answered=step % 2 == 1)
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"] * 2
