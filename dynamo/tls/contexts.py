"""Turns the files that a node's settings name into TLS contexts.

The node tests the files of `certs_dir` in a TLS handshake with itself. That one check finds a
truncated file, a key of another certificate, a certificate that its authority did not issue, and
the wrong date.
"""

import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from dynamo.errors import ConfigError
from dynamo.files.private_files import explain_denied_read, require_private_key
from dynamo.settings.schema import NodeConfig
from dynamo.tls.names import CA_FILE, NODE_FILE, node_uri_in_certificate

RENEW: Final = "run `dynamo cert create` to create or renew certificates"

_SEPARATE_FILES: Final = ("tls.crt", "tls.key", "ca.crt")
"""The file names of certificate, key and CA in a Kubernetes secret made by cert-manager."""


class CertificateFiles(NamedTuple):
    """The paths of a certificate, its key and its CA.

    `key` may be the same file as `certificate`. `authority` is set only for `certs_dir`.
    """

    certificate: Path
    key: Path
    authority: Path | None = None


class PresentedCertificate(NamedTuple):
    """A certificate that the node presents.

    Attributes:
        file: where it was read from.
        valid_from_s: the start of the period in which it and its issuers are valid, in Unix time.
        valid_until_s: the end of that period.
        vouching: the public keys of its chain.
        trusted: the public keys of the CAs in the accompanying CA file, which the node trusts.
        issuers: those authorities and the intermediate ones in its file, in PEM.
    """

    file: Path
    valid_from_s: float
    valid_until_s: float
    vouching: frozenset[bytes]
    trusted: frozenset[bytes]
    issuers: str

    def why_invalid(self, now_s: float) -> str:
        """Why it is refused at this time; "" if it is valid."""
        if now_s < self.valid_from_s:
            return "is not yet valid"
        return "has expired" if now_s >= self.valid_until_s else ""


class TlsContexts(NamedTuple):
    """The TLS contexts and certificate details that are built from the files.

    Attributes:
        shown: the certificates, by the setting that names them.
        for_clients: for connections from clients.
        for_peers: for connections from other nodes; None without `certs_dir`.
        to_peers: for connections to other nodes; None without `certs_dir`.
        of_regions: for connections to and from other regions; `regions.py` adds the trusted
            authorities.
    """

    shown: Mapping[str, PresentedCertificate]
    for_clients: ssl.SSLContext
    for_peers: ssl.SSLContext | None = None
    to_peers: ssl.SSLContext | None = None
    of_regions: tuple[ssl.SSLContext, ...] = ()


def certificate_files_of(config: NodeConfig) -> dict[str, CertificateFiles]:
    """A node's certificate files by setting name. Clients get the last entry's certificate."""
    found = {}
    if config.certs_dir:
        home = Path(config.certs_dir)
        found["certs_dir"] = CertificateFiles(home / NODE_FILE, home / NODE_FILE, home / CA_FILE)
        with suppress(OSError):  # `load_tls_contexts` reports unreadable files
            if not (home / NODE_FILE).exists() and (home / _SEPARATE_FILES[0]).exists():
                found["certs_dir"] = CertificateFiles(*(home / name for name in _SEPARATE_FILES))
    if config.http_cert:
        found["http_cert"] = CertificateFiles(
            Path(config.http_cert), Path(config.http_key or config.http_cert)
        )
    return found


def load_tls_contexts(named: Mapping[str, CertificateFiles], uri: str) -> TlsContexts:
    """Build TLS contexts from the result of `certificate_files_of`.

    `uri` is the node's certificate name.

    Raises:
        ConfigError: the files are not usable.
    """
    shown = {}
    of_peers: tuple[ssl.SSLContext, ssl.SSLContext] | tuple[None, None] = None, None
    of_regions: tuple[ssl.SSLContext, ...] = ()
    for setting, files in named.items():
        require_private_key(files.key)
        _require_readable(setting, files)
        with _explain_errors(setting, files):
            if files.authority:
                of_peers = _peer_contexts(files, uri)
                of_regions = tuple(
                    _mutual_context(files, is_server=is_server) for is_server in (False, True)
                )
            for_clients = _context(ssl.PROTOCOL_TLS_SERVER, files, ssl.TLSVersion.TLSv1_2)
            shown[setting] = _presented_certificate(files)
    return TlsContexts(shown, for_clients, of_peers[0], of_peers[1], of_regions)


def _require_readable(setting: str, files: CertificateFiles) -> None:
    """Name a file that the node may not read, because OpenSSL's error does not."""
    for path in filter(None, files):
        try:
            path.open("rb").close()
        except PermissionError as error:
            raise ConfigError(f"[node] {setting}: {explain_denied_read(path)}") from error
        except OSError:
            continue  # `_explain_errors` says which files are needed


def _context(
    side: ssl._SSLMethod, files: CertificateFiles, version_min: ssl.TLSVersion
) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = version_min
    # Without a password, OpenSSL would ask for one on the terminal.
    context.load_cert_chain(files.certificate, files.key, password="")
    return context


def _mutual_context(files: CertificateFiles, *, is_server: bool) -> ssl.SSLContext:
    """A context for connections between nodes, which trusts no authority yet."""
    side = ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT
    context = _context(side, files, ssl.TLSVersion.TLSv1_3)
    context.check_hostname = False  # the peer protocol checks the certificate's node URI instead
    context.verify_mode = ssl.CERT_REQUIRED
    if is_server:
        context.num_tickets = 0  # no session resumption: each connection presents its certificate
    return context


def _peer_contexts(files: CertificateFiles, uri: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    server, client = (_mutual_context(files, is_server=is_server) for is_server in (True, False))
    for context in (server, client):
        context.load_verify_locations(files.authority)
    if (proven := node_uri_in_certificate(_presented_in_handshake(client, server))) != uri:
        raise ConfigError(
            f"[node] certs_dir: {files.certificate} was issued to {proven or 'no node'}, but this"
            f" node is {uri}; copy this node's certificate directory there, or {RENEW}"
        )
    return server, client


def _presented_in_handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> Mapping[str, Any]:
    """The certificate of the server, after a handshake in memory.

    Raises:
        ssl.SSLError: one side refuses the other.
    """
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    asking = client.wrap_bio(back, there)
    answering = server.wrap_bio(there, back, server_side=True)
    for side in (asking, answering) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return asking.getpeercert() or {}


def _presented_certificate(files: CertificateFiles) -> PresentedCertificate:
    from dynamo.tls import chains  # slow to import, and not needed without TLS

    trusted = chains.read_certificates(files.authority) if files.authority else []
    own = chains.read_certificates(files.certificate)
    chain = chains.chain_of([*own, *trusted])
    keys = chains.public_keys_of(chain), chains.public_keys_of(trusted)
    return PresentedCertificate(
        files.certificate,
        *chains.validity_period_s(chain),
        *keys,
        chains.to_pem([*trusted, *own[1:]]),
    )


@contextmanager
def _explain_errors(setting: str, files: CertificateFiles) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        why = getattr(error, "verify_message", "") or "a key or certificate is missing or damaged"
        if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
            why = error.strerror or str(error)
        path = files.certificate
        remedy = (
            "the file must contain PEM certificates, with the unencrypted private key in the same"
            " file or in http_key"
        )
        if files.authority:
            path = path.parent
            remedy = (
                f"the directory must contain {CA_FILE} and {NODE_FILE}, or"
                f" {', '.join(_SEPARATE_FILES)}; {RENEW}"
            )
            if path.name.isdecimal():
                remedy += ", using --processes to create one for each process"
        raise ConfigError(f"[node] {setting}: {path} cannot be used ({why}); {remedy}") from error
