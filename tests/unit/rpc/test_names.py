"""Peers that are dialled by name. The name server is a mock."""

import asyncio
import socket
import threading
from collections import Counter

import pytest

from dynamo.core.ids import Address
from dynamo.rpc import names
from dynamo.rpc.names import HostNameResolver
from dynamo.rpc.wire import TcpWire

UNKNOWN = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
SERVER_DOWN = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


class NameServer:
    def __init__(self):
        self.answers = {}
        self.silent_about = set()
        self.wakes = threading.Event()
        self.asked = Counter()

    def getaddrinfo(self, host, port, *_, **__):
        self.asked[host] += 1
        if host in self.silent_about:
            self.wakes.wait(30)
        answer = self.answers.get(host, UNKNOWN)
        if isinstance(answer, Exception):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port or 0)) for ip in answer]


@pytest.fixture
def server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(names, "WAIT_S_MAX", 10)
    yield server
    server.wakes.set()


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening.getsockname()[1]


class HangsUp(asyncio.Protocol):
    def connection_made(self, transport):
        transport.abort()


async def test_stalled_lookup_does_not_delay_other_names(server, port):
    server.silent_about.add("gone.test")
    server.answers["here.test"] = ["127.0.0.1"]
    wire = TcpWire()
    for _ in range(40):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(wire.dial(Address("gone.test", port), HangsUp), 0.001)
    await asyncio.wait_for(wire.dial(Address("here.test", port), HangsUp), 10)
    assert server.asked == {"gone.test": 1, "here.test": 1}


async def test_dial_tries_each_resolved_address(server, port):
    server.answers["n2.test"] = ["127.0.0.2", "127.0.0.1"]
    await TcpWire().dial(Address("n2.test", port), HangsUp)


async def test_resolver_follows_changes_and_survives_dns_outage(server):
    name = HostNameResolver("n2.test")
    for answer, used in ((["127.0.0.1"], 1), (["127.0.0.2"], 2), (SERVER_DOWN, 2)):
        server.answers["n2.test"] = answer
        assert await name.addresses() == [f"127.0.0.{used}"]
    server.answers["n2.test"] = UNKNOWN
    with pytest.raises(OSError, match="cannot resolve"):
        await name.addresses()


async def test_late_dns_response_is_used_by_next_dial(server, monkeypatch):
    server.silent_about.add("n2.test")
    server.answers["n2.test"] = ["127.0.0.1"]
    name = HostNameResolver("n2.test")
    patient = asyncio.create_task(name.addresses())
    await asyncio.sleep(0)
    monkeypatch.setattr(names, "WAIT_S_MAX", 0.001)
    with pytest.raises(OSError, match="not responded"):
        await name.addresses()
    server.wakes.set()
    await patient
    server.wakes.clear()
    assert await name.addresses() == ["127.0.0.1"]


@pytest.mark.parametrize("failure", [UNKNOWN, UnicodeError("label empty or too long")])
async def test_an_unknown_name_is_logged_once(server, caplog, failure):
    server.answers["n2.test"] = failure
    name = HostNameResolver("n2.test")
    for _ in range(3):
        with pytest.raises(OSError, match="cannot resolve"):
            await name.addresses()
    assert [record.host for record in caplog.records] == ["n2.test"]
