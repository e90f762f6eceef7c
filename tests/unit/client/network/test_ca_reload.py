"""A running client reads its CA file again when a certificate is not trusted."""

import asyncio
import shutil
import ssl
from datetime import UTC, datetime

import pytest

from dynamo import Client, Unreachable
from dynamo.tls.authority import CertificateAuthority
from tests.unit.client.scripted import STORED, Node


@pytest.fixture
async def rotated(tmp_path, monkeypatch):
    """A node with a certificate from the new CA, and an open client that trusts the old CA."""
    for name in ("old", "new"):
        CertificateAuthority(tmp_path / name, "shop", datetime.now(UTC)).issue("n1", ["127.0.0.1"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "new/n1/node.pem")
    node = Node([STORED])
    await node.server.start_server(ssl=context)
    monkeypatch.chdir(tmp_path / "old")
    async with node.server, Client(node.url, ca_file="ca.pem") as client:
        monkeypatch.chdir(tmp_path)
        yield node, client.bucket("b")


async def test_concurrent_writes_succeed_once_after_the_file_changes(rotated):
    node, bucket = rotated
    with pytest.raises(Unreachable, match="not trusted"):
        await bucket.put("k", b"")
    shutil.copy("new/ca.pem", "old/ca.pem")
    await asyncio.gather(*(bucket.put("k", b"") for _ in range(3)))
    assert len(node.requests) == 3


@pytest.mark.parametrize("content", [None, b"", b"\xff"])
async def test_unusable_file_does_not_disable_verification(rotated, tmp_path, content):
    node, bucket = rotated
    (tmp_path / "old/ca.pem").unlink()
    if content is not None:
        (tmp_path / "old/ca.pem").write_bytes(content)
    with pytest.raises(Unreachable, match="not trusted"):
        await bucket.put("k", b"")
    assert not node.requests
