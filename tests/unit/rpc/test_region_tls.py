"""Links between regions require a certificate from the CA of the peer's region."""

import random
import shutil
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.ids import Address
from dynamo.core.regions.gossip_records import RegionGossipRecords
from dynamo.core.regions.region_config import Card, Region, RegionConfig
from dynamo.errors import ConfigError, PeerError
from dynamo.features.regions.messages.handshake import RegionHandshakeParty
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.peers import Peers
from dynamo.rpc.region_wire import PlainRegionWire, region_wire
from dynamo.rpc.server import RpcServer
from dynamo.rpc.wire import TcpWire
from dynamo.settings.schema import NodeConfig
from tests.support.processes import free_base_port
from tests.unit.rpc.harness import answer_done, handlers_of
from tests.unit.tls.certs import issued, loaded, today_s

IDENTITIES = {"eu": "e" * 16, "us": "f" * 16, "asia": "a" * 16}


def wire_of(directory):
    folder = issued(directory, "n1")
    config = NodeConfig(node_id="n1", data_dir=Path("x"), certs_dir=str(folder))
    return region_wire(config, loaded(folder))


def greeter_of(name, cards, wire):
    gossip_records = RegionGossipRecords()
    others = {card.identity: Region(card) for card in cards if card.name != name}
    gossip_records.region_config = RegionConfig(IDENTITIES[name], name, others)
    wire.trust(lambda: cards)
    return RegionHandshakeParty(
        "n1", gossip_records, lambda: ReleaseInfo(can=3, at=3), str, has_tls=wire.has_tls
    )


@pytest.mark.parametrize("shown", ["us", "asia", "stranger", "none"])
async def test_only_region_ca_can_authenticate_its_nodes(tmp_path, shown):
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
    server = RpcServer(
        wires["eu"],
        greeter_of("eu", cards, wires["eu"]),
        PeerProcessRegistry(0),
        handlers_of(answer_done),
    )
    peers = Peers(
        wire,
        greeter_of("us", cards, wire),
        PeerProcessRegistry(0),
        resolve=lambda _: address,
        rng=random.Random(0),
    )
    server.proven_by, peers.proven_by = wires["eu"].proven_names, wire.proven_names
    await server.start(address)
    caller = None
    with suppress(PeerError):
        caller = await peers.connect_to("eu/0", address)
    await peers.close()
    await server.close()
    assert (caller is not None) == (shown == "us")


def test_a_link_port_beyond_loopback_needs_certificates():
    config = NodeConfig(node_id="n1", data_dir=Path("x"), rpc_host="n1.test", link_port=9099)
    with pytest.raises(ConfigError, match="link_port requires certs_dir"):
        region_wire(config, None)


def card_of(wire, name="us"):
    return Card(
        name=name,
        identity=IDENTITIES[name],
        cluster="books",
        partitions=8,
        addresses=(),
        authority=wire.authority(),
    )


def test_rejected_certificates_do_not_affect_card_or_link(tmp_path):
    folder = issued(tmp_path / "us", "n1")
    config = NodeConfig(node_id="n1", data_dir=Path("x"), certs_dir=str(folder))
    wire = region_wire(config, certificates := loaded(folder))
    before, eu = card_of(wire), wire_of(tmp_path / "eu")
    shutil.copytree(issued(tmp_path / "other", "n1"), folder, dirs_exist_ok=True)
    certificates.reload_if_changed()
    assert card_of(wire) == before
    assert links(wire, eu, before)


def links(us, eu, card_of_us):
    """Whether TLS lets a node of us reach one of eu, which has this card."""
    us.trust(lambda: [card_of(eu, "eu")])
    eu.trust(lambda: [card_of_us])
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = us._context(is_server=False).wrap_bio(back, there)
    answering = eu._context(is_server=True).wrap_bio(there, back, server_side=True)
    try:
        for side in (asking, answering) * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError:
        return False
    return True


def test_region_card_accepts_only_renewal_of_same_ca(tmp_path):
    expired = (issued(tmp_path / "us", "n1", days_ago=3700) / "ca.pem").read_text()
    us, eu, stranger = (wire_of(tmp_path / name) for name in ("us", "eu", "stranger"))
    old = replace(card_of(us), authority=expired)
    assert eu.valid_until_s(old) < today_s()
    assert not links(us, eu, old)
    for offered in (stranger.authority(), expired, "", "-----BEGIN CERTIFICATE-----\nx"):
        assert eu.renewed_authority(old, offered) == expired
    new = replace(old, authority=eu.renewed_authority(old, stranger.authority() + us.authority()))
    assert new == card_of(us)
    assert eu.renewed_authority(new, expired) == new.authority
    assert links(us, eu, new)
