"""Between regions, a node is talked to only with a certificate of the region that it names."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

from dynamo.config import NodeConfig
from dynamo.core.cluster.levels import Program
from dynamo.core.ids import Address
from dynamo.core.regions.book import Book, Card, Region
from dynamo.core.regions.facts import RegionFacts
from dynamo.errors import ConfigError, PeerError
from dynamo.rpc.instances import Instances
from dynamo.rpc.peers import Peers
from dynamo.rpc.regions.handshake import RegionGreeter
from dynamo.rpc.regions.wire import PlainRegionWire, region_wire
from dynamo.rpc.server import Server
from dynamo.rpc.wire import TcpWire
from tests.cluster.harness import free_base_port
from tests.unit.rpc.harness import answer_done
from tests.unit.tls.certs import issued, loaded

IDENTITIES = {"eu": "e" * 16, "us": "f" * 16, "asia": "a" * 16}


def wire_of(directory):
    folder = issued(directory, "n1")
    config = NodeConfig(node_id="n1", data_dir=Path("x"), certs_dir=str(folder))
    return region_wire(config, loaded(folder))


def greeter_of(name, cards, wire):
    facts = RegionFacts()
    others = {card.identity: Region(card) for card in cards if card.name != name}
    facts.book = Book(IDENTITIES[name], name, others)
    wire.trust(lambda: cards)
    return RegionGreeter("n1", facts, lambda: Program(can=3, at=3), str, has_tls=wire.has_tls)


@pytest.mark.parametrize("shown", ["us", "asia", "stranger", "none"])
async def test_only_the_authority_of_us_vouches_for_a_node_of_us(tmp_path, shown):
    wires = {name: wire_of(tmp_path / name) for name in (*IDENTITIES, "stranger")}
    cards = [
        Card(
            name=name,
            identity=identity,
            cluster="books",
            partitions=8,
            addresses=(),
            authority=wires[name].authority(),
        )
        for name, identity in IDENTITIES.items()
    ]
    address, wire = (
        Address("127.0.0.1", free_base_port(1)),
        wires.get(shown) or PlainRegionWire(TcpWire()),
    )
    server = Server(wires["eu"], greeter_of("eu", cards, wires["eu"]), Instances(0), answer_done)
    peers = Peers(
        wire,
        greeter_of("us", cards, wire),
        Instances(0),
        resolve=lambda _: address,
        rng=random.Random(0),
        on_outcome=lambda *_: None,
    )
    server.proven_by, peers.proven_by = wires["eu"].proven_by, wire.proven_by
    await server.start(address)
    caller = None
    with suppress(PeerError):
        caller = await peers.connect_to("eu/0", address)
    await peers.close()
    await server.close()
    assert (caller is not None) == (shown == "us")


def test_a_link_port_beyond_loopback_needs_certificates():
    config = NodeConfig(node_id="n1", data_dir=Path("x"), rpc_host="n1.test", link_port=9099)
    with pytest.raises(ConfigError, match="link_port needs certs_dir"):
        region_wire(config, None)
