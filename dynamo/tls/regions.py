"""TLS between regions. A node presents its own certificate, and trusts the other regions' CAs.

Each region publishes its certificate authority (CA) and addresses in a *card*. One TLS context
trusts the CAs of all cards, including replaced ones. So after the handshake the node checks which
card's CA has issued the peer's certificate: otherwise one region could impersonate another.
Nothing here reads a file: `certificates.py` reads and validates the node's certificates.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache

from dynamo.core.regions.region_config import AUTHORITY_CHARS_MAX, Card
from dynamo.tls.certificates import NodeCertificates
from dynamo.tls.names import node_uri, verified_peer_uri


class RegionTrust:
    """Provides TLS contexts that trust the certificate authorities of other regions.

    Attributes:
        cards: returns the card (name, CA and addresses) of each trusted region.
    """

    def __init__(self, certificates: NodeCertificates) -> None:
        self.cards: Callable[[], Sequence[Card]] = tuple
        self._certificates = certificates
        self._contexts = certificates.contexts
        self._trusted: set[str] = set()

    def authority(self) -> str:
        """The issuers of the certificate that this node uses, in PEM."""
        return self._certificates.contexts.shown["certs_dir"].issuers

    def context(self, *, is_server: bool) -> ssl.SSLContext:
        """The TLS context for the next connection: current certificate, all regions' CAs."""
        contexts = self._certificates.contexts
        if contexts is not self._contexts:
            self._contexts = contexts
            self._trusted = set()
        for authority in {card.authority for card in self.cards()} - self._trusted:
            self._trusted.add(authority)
            for context in contexts.of_regions:
                with suppress(ssl.SSLError, ValueError, TypeError):  # bad CA: refuse that region
                    context.load_verify_locations(cadata=authority)
        return contexts.of_regions[is_server]

    def proven_names(self, transport: asyncio.BaseTransport) -> str | None:
        """The identities that the peer's certificate proves; None without TLS.

        There is one `REGION/NODE` for each region whose CA issued it, separated by spaces.
        """
        from dynamo.tls import chains  # slow to import

        if (uri := verified_peer_uri(transport)) is None:
            return None
        shown = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        node = uri.rpartition("/")[2]
        return " ".join(
            f"{card.identity}/{node}"
            for card in self.cards()
            if uri == node_uri(card.cluster, node)
            and " " not in node
            and chains.is_issued_by(shown, card.authority)
        )


def renewed_authority(card: Card, offered: str) -> str:
    """A region's CA certificates in PEM, each replaced by its renewal if `offered` has one."""
    from dynamo.tls import chains  # slow to import

    renewed = chains.with_renewed_authorities(card.authority, offered[:AUTHORITY_CHARS_MAX])
    return renewed if len(renewed) <= AUTHORITY_CHARS_MAX else card.authority


@lru_cache(maxsize=32)  # called for every status report
def authority_expires_at_s(authority: str) -> int | None:
    """When the last root certificate in some PEM expires, in Unix time; None if it has none."""
    from dynamo.tls import chains  # slow to import

    roots = (
        certificate
        for certificate in chains.parse_pem(authority)
        if certificate.issuer == certificate.subject
    )
    return max((int(root.not_valid_after_utc.timestamp()) for root in roots), default=None)
