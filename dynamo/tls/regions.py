"""TLS between regions. A node shows its own certificate, and trusts the authorities on the cards.

One context trusts them all. So it is checked afterwards which region's authority has issued a
certificate: otherwise one region could speak in the name of another.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress

from dynamo.config import NodeConfig
from dynamo.core.regions.book import Card
from dynamo.errors import BadRequest
from dynamo.tls.certificates import Certificates
from dynamo.tls.contexts import files_of, mutual_context
from dynamo.tls.names import node_uri, proven_uri


class RegionTrust:
    """The contexts for other regions.

    Attributes:
        cards: returns the cards of the regions that are trusted.
    """

    def __init__(self, config: NodeConfig, certificates: Certificates) -> None:
        self.cards: Callable[[], Sequence[Card]] = tuple
        self._config = config
        self._certificates = certificates
        self._made_of: object = None
        self._contexts = self._made([])

    def authority(self) -> str:
        """The issuers of this node's certificate, in PEM.

        Raises:
            BadRequest: its files cannot be read now.
        """
        from dynamo.tls import chains  # slow to import

        files = files_of(self._config)["certs_dir"]
        try:
            return chains.issuers_in_pem(files.certificate, files.authority or files.certificate)
        except (OSError, ValueError) as error:
            raise BadRequest(f"the files in certs_dir cannot be read: {error}") from error

    def context(self, *, is_server: bool) -> ssl.SSLContext:
        """For the next connection. It is made anew when cards or certificates have changed."""
        authorities = [card.authority for card in self.cards()]
        if self._made_of != (authorities, self._certificates.contexts):
            with suppress(OSError):  # files that are being replaced
                self._contexts = self._made(authorities)
                self._made_of = authorities, self._certificates.contexts
        return self._contexts[is_server]

    def _made(self, authorities: Sequence[str]) -> list[ssl.SSLContext]:
        files = files_of(self._config)["certs_dir"]
        contexts = [mutual_context(files, is_server=is_server) for is_server in (False, True)]
        for context in contexts:
            for authority in authorities:
                with suppress(ssl.SSLError, ValueError, TypeError):  # that region is refused then
                    context.load_verify_locations(cadata=authority)
        return contexts

    def proven_by(self, transport: asyncio.BaseTransport) -> str | None:
        """`REGION/NODE` for each region that vouches for the other end; None without TLS."""
        from dynamo.tls import chains  # slow to import

        if (uri := proven_uri(transport)) is None:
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
