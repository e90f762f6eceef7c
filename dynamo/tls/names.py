"""The files of a node's certificate, and the URI by which that certificate identifies the node.

Nodes are dialled by id, also through proxies, so a peer is checked by this name and never by its
address.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote

CA_KEY_FILE: Final = "ca.key"
CA_FILE: Final = "ca.pem"
NODE_FILE: Final = "node.pem"
"""Key and certificate in one file, so that a renewal replaces both at once."""


def node_uri(cluster: str, node: str) -> str:
    """The name of a node in its certificate."""
    return f"dynamo://{quote(cluster, safe='')}/{node}"


def node_uri_in_certificate(certificate: Mapping[str, Any]) -> str:
    """The node URI in a certificate that `getpeercert()` has decoded; "" if it has none."""
    names = certificate.get("subjectAltName", ())
    return next((name for kind, name in names if kind == "URI"), "")


def verified_peer_uri(transport: asyncio.BaseTransport) -> str | None:
    """The node URI in the verified certificate of a connection's other end; None without TLS."""
    if transport.get_extra_info("ssl_object") is None:
        return None
    return node_uri_in_certificate(transport.get_extra_info("peercert") or {})
