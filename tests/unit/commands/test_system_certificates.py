"""Postponing the system's CA certificates does not change whom a command trusts."""

import asyncio
import ssl

import pytest

from dynamo.terminal.system_certificates import system_certificates_postponed
from tests.unit.tls.certs import issued


async def connect(directory, context):
    """Make a TLS connection to a server with the certificate of the directory's node."""
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(directory / "n1/node.pem")
    server = await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=serving
    )
    async with server:
        address = server.sockets[0].getsockname()
        _, writer = await asyncio.open_connection(*address, ssl=context)
        writer.transport.abort()


async def test_system_certificates_are_read_at_the_first_connection(tmp_path, monkeypatch):
    for name in ("trusted", "unknown"):
        issued(tmp_path / name, "n1", hosts=["127.0.0.1"])
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/ca.pem"))
    with system_certificates_postponed():
        context = ssl.create_default_context()
    assert context.get_ca_certs() == []

    await connect(tmp_path / "trusted", context)
    with pytest.raises(ssl.SSLCertVerificationError):
        await connect(tmp_path / "unknown", context)
    assert context.get_ca_certs() == ssl.create_default_context().get_ca_certs() != []
