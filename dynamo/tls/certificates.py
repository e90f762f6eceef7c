"""The certificates that a node runs with. They are read again whenever their files change.

New files are used only after the node has shaken hands with itself by them. That one check finds
half a file, a key of another certificate, another authority, another node, and the wrong date.
Connections that are open keep the certificate that they began with.
"""

import asyncio
import logging
import math
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from dynamo.config import NodeConfig
from dynamo.core.figures import Figure, Gauge
from dynamo.errors import ConfigError
from dynamo.tls.names import CA_FILE, NODE_FILE, node_uri, uri_in

log = logging.getLogger(__name__)

LOOK_S = 5.0
"""How often the files are looked at."""

WARNING_S: Final = 30 * 86_400.0
"""For so long before a certificate expires, the log says so once a day."""

_RENEW: Final = "`dynamo cert create` makes and renews certificates"


class Contexts(NamedTuple):
    """What follows from the files.

    Attributes:
        for_clients: shown to clients.
        for_peers: for connections from other nodes; None without `certs_dir`.
        to_peers: for those to other nodes; None too.
        expires_at_s: when the certificate in `certs_dir` or its authority does, in Unix time.
    """

    for_clients: ssl.SSLContext
    for_peers: ssl.SSLContext | None = None
    to_peers: ssl.SSLContext | None = None
    expires_at_s: float = math.inf


class Certificates:
    """The certificates of one node.

    Attributes:
        contexts: for the next connection.
    """

    def __init__(self, config: NodeConfig, cluster: str, wall_ms: Callable[[], int]) -> None:
        """Read the files that `certs_dir` and `http_cert` name; at least one is set.

        Raises:
            ConfigError: they are not usable.
        """
        self._directory = Path(config.certs_dir) if config.certs_dir else None
        self._for_clients = Path(config.http_cert) if config.http_cert else None
        self._uri = node_uri(cluster, config.node_id)
        self._wall_ms = wall_ms
        self._seen = self._stamps()
        self.contexts = self._read()
        self._are_files_refused = False
        self._warned_at_s = -math.inf

    @property
    def left_s(self) -> float:
        """The time until the certificate in `certs_dir` expires; infinite without one."""
        return self.contexts.expires_at_s - self._wall_ms() / 1000

    def figures(self) -> Sequence[Figure]:
        """For `/stats` and `/metrics`."""
        expiry = Gauge(
            "certificate_expires_seconds",
            "time until the node's certificate expires",
            lambda: round(self.left_s),
        )
        refused = Gauge(
            "certificate_files_refused",
            "1 if new certificate files are not usable, so that the old ones are still used",
            lambda: int(self._are_files_refused),
        )
        return [expiry, refused] if self._directory else [refused]

    async def watch(self) -> None:
        """Take up new files, until cancelled. They are read in a thread, as any disk may stall."""
        while True:
            await asyncio.to_thread(self.look)
            await asyncio.sleep(LOOK_S)

    def look(self) -> None:
        """Take up the files if they have changed, and warn if the certificate expires soon."""
        stamps = self._stamps()
        if stamps != self._seen or self._are_files_refused:  # one may have become valid meanwhile
            try:
                self.contexts, self._are_files_refused = self._read(), False
                log.info("new certificates are in use")
            except ConfigError as error:
                self._are_files_refused = True
                if stamps != self._seen:
                    log.error("the old certificates stay in use", extra={"reason": str(error)})
            self._seen = stamps
        now_s, left_s = self._wall_ms() / 1000, self.left_s
        if left_s < WARNING_S and now_s - self._warned_at_s >= 86_400:
            self._warned_at_s = now_s
            log.warning(
                "the certificate expires soon", extra={"days": left_s // 86_400, "remedy": _RENEW}
            )

    def _stamps(self) -> list[object]:
        paths = [self._directory / name for name in (CA_FILE, NODE_FILE)] if self._directory else []
        stamps: list[object] = []
        for path in filter(None, [*paths, self._for_clients]):
            with suppress(OSError):
                found = path.stat()
                stamps.append((path, found.st_ino, found.st_mtime_ns, found.st_ctime_ns))
        return stamps

    def _read(self) -> Contexts:
        if self._directory is None:
            assert self._for_clients is not None
            return Contexts(_for_clients(self._for_clients, "http_cert"))
        own = self._directory / NODE_FILE
        try:
            for_peers = _of_peers(ssl.PROTOCOL_TLS_SERVER, self._directory)
            to_peers = _of_peers(ssl.PROTOCOL_TLS_CLIENT, self._directory)
            shown = _shown_in_handshake(to_peers, for_peers)
        except OSError as error:
            raise _unusable("certs_dir", self._directory, error) from error
        if (uri := uri_in(shown)) != self._uri:
            raise ConfigError(
                f"[node] certs_dir: {own} is of {uri or 'no node'}, but this node is {self._uri};"
                f" copy its own folder there. {_RENEW}"
            )
        ends = [str(one["notAfter"]) for one in (shown, *to_peers.get_ca_certs())]
        expires_at_s = min(map(ssl.cert_time_to_seconds, ends))
        for_clients = _for_clients(self._for_clients or own, "http_cert")
        return Contexts(for_clients, for_peers, to_peers, expires_at_s)


def certificates_of(
    config: NodeConfig, cluster: str, wall_ms: Callable[[], int]
) -> Certificates | None:
    """The certificates of a node; None if its settings name none.

    Raises:
        ConfigError: they are not usable.
    """
    return Certificates(config, cluster, wall_ms) if config.certs_dir or config.http_cert else None


def _of_peers(side: ssl._SSLMethod, directory: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # the handshake between nodes checks the node's name
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(directory / CA_FILE)
    context.load_cert_chain(directory / NODE_FILE, password="")
    if side is ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # each connection shows its certificate anew
    return context


def _for_clients(path: Path, setting: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(path, password="")  # without it, OpenSSL asks on the terminal
    except OSError as error:
        raise _unusable(setting, path, error) from error
    return context


def _shown_in_handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> Mapping[str, Any]:
    """The certificate of the server, after a handshake in memory.

    Raises:
        ssl.SSLError: one side refuses the other.
    """
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking, answering = client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)
    for side in (asking, answering) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return asking.getpeercert() or {}


def _unusable(setting: str, path: Path, error: OSError) -> ConfigError:
    if isinstance(error, ssl.SSLError):
        why = getattr(error, "verify_message", "") or "a key or certificate is missing or damaged"
    else:
        why = error.strerror or str(error)
    if setting == "http_cert":
        remedy = "it needs an unencrypted key and its certificates, in one PEM file"
    else:
        remedy = f"it needs {CA_FILE} and {NODE_FILE}; {_RENEW}"
        if path.name.isdecimal():
            remedy += ", with --processes one for each process"
    return ConfigError(f"[node] {setting}: {path} cannot be used ({why}); {remedy}")
