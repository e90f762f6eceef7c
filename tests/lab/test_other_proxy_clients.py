"""Applications that use the proxy server's API alongside the lab."""

import time

import pytest
from toxiproxy import Toxiproxy
from toxiproxy.api import APIConsumer
from toxiproxy.exceptions import InvalidToxic

from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies.mesh import NodePorts, ProxyMesh

pytestmark = pytest.mark.chaos


@pytest.fixture
def create_proxy(monkeypatch):
    """Points toxiproxy-python at a server, and creates a proxy that carries no connections."""

    def create(api):
        monkeypatch.setenv("no_proxy", HOST)
        monkeypatch.setattr(APIConsumer, "host", api.address.host)
        monkeypatch.setattr(APIConsumer, "port", api.address.port)
        Toxiproxy().destroy_all()
        return Toxiproxy().create(str(api.address), "application")

    return create


async def test_library_lists_adds_removes_and_resets_toxics(proxy_api, create_proxy):
    proxy = create_proxy(proxy_api)
    assert not proxy.listen.endswith(":0")
    proxy.add_toxic(type="latency", attributes={"latency": 20})
    assert proxy.get_toxic("latency_downstream").attributes == {"latency": 20, "jitter": 0}
    toxics = "/proxies/application/toxics"
    changed = APIConsumer.post(f"{toxics}/latency_downstream", json={"attributes": {"jitter": 5}})
    assert changed.json()["attributes"] == {"latency": 20, "jitter": 5}
    APIConsumer.post(toxics, json={"type": "timeout"})
    assert proxy.destroy_toxic("latency_downstream")
    assert list(proxy.toxics()) == ["timeout_downstream"]
    proxy.disable()
    assert Toxiproxy().reset()
    assert proxy.toxics() == {}
    assert Toxiproxy().get_proxy("application").enabled


@pytest.mark.parametrize(
    "toxic",
    [
        {"type": "slow_close"},
        {"type": "timeout", "toxicity": 0},
        {"type": "bandwidth"},
        {"type": "slicer", "attributes": {"average_size": 1, "size_variation": 2}},
        {"type": "latency", "attributes": {"jitter": -1}},
        {"type": "latency", "attributes": {"latency": 10**400}},
        {"type": "latency", "attributes": {"delay": 1}},
    ],
)
def test_relay_rejects_unsupported_toxic_without_effect(shared_relay, create_proxy, toxic):
    proxy = create_proxy(shared_relay.api)
    with pytest.raises(InvalidToxic):
        proxy.add_toxic(**toxic)
    assert proxy.toxics() == {}


async def test_mesh_tolerates_proxies_and_toxics_of_other_clients(toxiproxy, create_proxy):
    foreign = create_proxy(toxiproxy)
    nodes = [NodePorts(name, *free_ports(2)) for name in ("n1", "n2")]
    async with ProxyMesh(toxiproxy, nodes, clock_s=time.monotonic) as mesh:
        for proxy in Toxiproxy().proxies().values():
            proxy.add_toxic(type="slow_close")
            proxy.add_toxic(type="latency", name="Mine #1?", stream="Upstream")
        await mesh.reset()
        assert not any(state.toxics for state in (await mesh.read_link_states()).values())
    assert len(foreign.toxics()) == 2
