"""The network between regions: with mutual TLS, or unencrypted within one machine.

Other regions' certificate authorities are trusted only for these connections, so another region
cannot pose as a peer or client.
"""

import asyncio
import errno
import ssl
from collections.abc import Callable, Sequence
from typing import Protocol

from dynamo.core.ids import Address
from dynamo.core.regions.region_config import Card
from dynamo.errors import ConfigError
from dynamo.rpc.wire import ListeningPort, ProtocolFactory, TcpWire, Wire
from dynamo.settings.schema import NodeConfig, is_loopback
from dynamo.tls.certificates import NodeCertificates
from dynamo.tls.regions import RegionTrust, authority_expires_at_s, renewed_authority


class RegionWire(Wire, Protocol):
    """A `Wire` to other regions."""

    has_tls: bool

    def authority(self) -> str:
        """The certificate authority for this region's card; "" without TLS."""
        ...

    def renewed_authority(self, card: Card, offered: str) -> str:
        """The certificate authority on a card, with the renewals that the card's region offers."""
        ...

    def valid_until_s(self, card: Card) -> int | None:
        """When the certificate authority on a card expires, in Unix time; None without TLS."""
        ...

    def trust(self, cards: Callable[[], Sequence[Card]]) -> None:
        """Trust the regions that `cards` returns. It is called for each connection."""
        ...

    def proven_names(self, transport: asyncio.BaseTransport) -> str | None:
        """`REGION/NODE` for each region whose CA signed the peer's certificate; None if no TLS."""
        ...


class PlainRegionWire:
    """A wire without TLS. `is_near` says which hosts may be dialled unencrypted."""

    has_tls = False

    def __init__(self, wire: Wire, is_near: Callable[[str], bool] = lambda _host: True) -> None:
        self._wire = wire
        self._is_near = is_near

    async def resolve(self, host: str) -> list[str]:
        return await self._wire.resolve(host)

    async def dial(self, address: Address, factory: ProtocolFactory) -> None:
        if not self._is_near(address.host):
            raise OSError(errno.EPERM, "a region link to another machine requires [node] certs_dir")
        await self._wire.dial(address, factory)

    async def listen(self, address: Address, factory: ProtocolFactory) -> ListeningPort:
        return await self._wire.listen(address, factory)

    def authority(self) -> str:
        return ""

    def renewed_authority(self, card: Card, offered: str) -> str:
        return card.authority

    def valid_until_s(self, card: Card) -> int | None:
        return None

    def trust(self, cards: Callable[[], Sequence[Card]]) -> None:
        pass

    def proven_names(self, transport: asyncio.BaseTransport) -> str | None:
        return None


class TlsRegionWire(TcpWire):
    """The real network, with the node's own certificate."""

    has_tls = True

    def __init__(self, certificates: NodeCertificates) -> None:
        super().__init__(certificates, dials_tls=True)
        self._trust = RegionTrust(certificates)

    def authority(self) -> str:
        return self._trust.authority()

    def renewed_authority(self, card: Card, offered: str) -> str:
        return renewed_authority(card, offered)

    def valid_until_s(self, card: Card) -> int | None:
        return authority_expires_at_s(card.authority)

    def proven_names(self, transport: asyncio.BaseTransport) -> str | None:
        return self._trust.proven_names(transport)

    def trust(self, cards: Callable[[], Sequence[Card]]) -> None:
        self._trust.cards = cards

    def _context(self, *, is_server: bool) -> ssl.SSLContext | None:
        return self._trust.context(is_server=is_server)


def region_wire(config: NodeConfig, certificates: NodeCertificates | None) -> RegionWire:
    """The wire of a real node.

    Raises:
        ConfigError: other machines could connect without a certificate.
    """
    if certificates and config.certs_dir:
        return TlsRegionWire(certificates)
    if config.link_port and not is_loopback(config.rpc_host):
        raise ConfigError(
            "[node] link_port requires certs_dir, because anyone who can reach"
            f" {config.link_address} could otherwise impersonate a region; create certificates"
            " with `dynamo cert create`"
        )
    return PlainRegionWire(TcpWire(), is_loopback)
