"""The certificate authority of one cluster: a directory from which nodes get their certificates.

certs/
  ca.key      the authority's key; it stays off the nodes
  ca.pem      its certificate, for clients
  ca-next.key the key that replaces it, during a rotation
  n1/         the `certs_dir` of n1: ca.pem and node.pem
    2/        the same for n1-2, the second process of `dynamo serve --processes`

During a rotation, ca.pem holds the old certificate followed by the new one. The files alone show
how far the rotation has progressed, so an interrupted step can be repeated.
"""

import ipaddress
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dynamo.core.ids import is_node_id, process_node_id
from dynamo.errors import ConfigError
from dynamo.files.private_files import DIRECTORY_MODE, require_private_key, write_atomically
from dynamo.tls.chains import read_certificates, to_pem
from dynamo.tls.names import CA_FILE, CA_KEY_FILE, NODE_FILE, node_uri

BALANCER_FILE: Final = "balancer.pem"
_NEXT_KEY_FILE: Final = "ca-next.key"

NODE_LIFE: Final = timedelta(days=800)
"""The lifetime of a node's certificate. Apple's systems refuse more than 825 days."""

CA_LIFE: Final = timedelta(days=3650)

_GRACE: Final = timedelta(days=1)  # certificates are backdated, for clocks that are behind
LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_PUBLIC_MODE: Final = 0o644
_PEM: Final = serialization.Encoding.PEM


class CertificateAuthority:
    """Issues the certificates of one cluster. Methods raise `ConfigError` and `OSError`.

    Attributes:
        cluster: its name.
        is_new: the authority was made just now.
        replaced_until: the expiry of the previous CA certificate, if it was renewed just now.
    """

    def __init__(self, directory: Path, cluster: str | None, now: datetime) -> None:
        """Open the authority in a directory, or make it. `cluster` may be None if it exists."""
        self._directory = directory
        self._now = now
        self.is_new = not (directory / CA_FILE).exists()
        self._trusted: list[x509.Certificate] = []
        if self.is_new:
            self.cluster = _checked_cluster(cluster)
            directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
            if not (directory / CA_KEY_FILE).exists():
                write_atomically(directory / CA_KEY_FILE, _pem(_new_key()))
        else:
            self._trusted = _read_certificates(directory / CA_FILE)
            self.cluster = _cluster_in(self._trusted[0], directory)
            if cluster not in (None, self.cluster):
                raise ConfigError(
                    f"{directory} belongs to cluster {self.cluster!r}, not {cluster!r}"
                )
        self._key = _read_key(directory / CA_KEY_FILE)
        own = next((trusted for trusted in self._trusted if _is_key_of(self._key, trusted)), None)
        if not self.is_new and own is None:
            raise ConfigError(
                f"{directory / CA_KEY_FILE} is not the private key for {directory / CA_FILE};"
                " restore both files"
            )
        # Renew the CA certificate if it would expire before a new node certificate. It keeps its
        # key and name, so nodes with the old and the renewed one accept each other.
        self.replaced_until: datetime | None = None
        if own is None:
            self._trust([self._ca_certificate(self._key)])
        elif own.not_valid_after_utc < now + NODE_LIFE:
            self.replaced_until = own.not_valid_after_utc
            renewed = self._ca_certificate(self._key)
            self._trust([renewed if trusted is own else trusted for trusted in self._trusted])

    def start_rotation(self) -> None:
        """Create a second CA, which is trusted but does not sign certificates yet."""
        if len(self._trusted) == 1:
            key = _new_key()
            write_atomically(self._directory / _NEXT_KEY_FILE, _pem(key))
            self._trust([*self._trusted, self._ca_certificate(key)])
        elif self._signs_with_newest:
            raise ConfigError("a CA rotation is already in progress; run its `finish` step first")

    def switch_to_new_ca(self) -> None:
        """Sign with the new CA from now on, and discard the old CA's key."""
        if len(self._trusted) == 1:
            raise ConfigError("no CA rotation is in progress; run the `start` step first")
        if not self._signs_with_newest:
            key = _read_key(path := self._directory / _NEXT_KEY_FILE)
            if not _is_key_of(key, self._trusted[-1]):
                raise ConfigError(f"{path} is not the private key of the new CA; restore the file")
            write_atomically(self._directory / CA_KEY_FILE, _pem(key))
            self._key = key
        (self._directory / _NEXT_KEY_FILE).unlink(missing_ok=True)

    def finish_rotation(self) -> None:
        """Stop trusting the old CA."""
        if not self._signs_with_newest:
            raise ConfigError("the old CA is still in use; run the `switch` step first")
        self._trust(self._trusted[-1:])

    @property
    def is_rotating(self) -> bool:
        """Whether both an old and a new CA are trusted."""
        return len(self._trusted) > 1

    @property
    def _signs_with_newest(self) -> bool:
        return _is_key_of(self._key, self._trusted[-1])

    def _trust(self, certificates: list[x509.Certificate]) -> None:
        self._trusted = certificates
        write_atomically(self._directory / CA_FILE, to_pem(certificates).encode(), _PUBLIC_MODE)

    def nodes(self) -> list[str]:
        """The nodes that have a certificate here."""
        return sorted(path.parent.name for path in self._directory.glob(f"*/{NODE_FILE}"))

    def hosts_of(self, node: str) -> list[str]:
        """The hosts in the certificate that a node has here, besides loopback."""
        return [
            host for host in hosts_in_certificate(self._directory / node) if host not in LOOPBACK
        ]

    def issue(self, node: str, hosts: Sequence[str], processes: int = 1) -> datetime:
        """Write a new key and certificate for a node that clients reach at these hosts.

        The node's other processes get certificates too, including those beyond `processes` that
        have one already. Returns the time at which the certificates expire.
        """
        home = self._directory / node
        until = self._issue(node, hosts, home)
        number = 2
        while number <= processes or (home / str(number)).is_dir():
            self._issue(process_node_id(node, number), hosts, home / str(number))
            number += 1
        return until

    def issue_for_balancer(self, hosts: Sequence[str], home: Path) -> datetime:
        """Like `issue`, for a load balancer. Its certificate cannot authenticate it as a node."""
        names = list(map(subject_alt_name_of, hosts))
        usages = [ExtendedKeyUsageOID.SERVER_AUTH]
        return self._write_certificate("load balancer", names, usages, home / BALANCER_FILE)

    def _issue(self, node: str, hosts: Sequence[str], home: Path) -> datetime:
        names = list(map(subject_alt_name_of, dict.fromkeys([*hosts, *LOOPBACK])))
        uri = x509.UniformResourceIdentifier(node_uri(self.cluster, node))
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._write_certificate(node, [uri, *names], usages, home / NODE_FILE)

    def _write_certificate(
        self,
        subject: str,
        names: Sequence[x509.GeneralName],
        usages: Sequence[x509.ObjectIdentifier],
        path: Path,
    ) -> datetime:
        key = _new_key()
        certificate = (
            self._builder(self._name(subject), key, NODE_LIFE, is_authority=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        path.parent.mkdir(DIRECTORY_MODE, exist_ok=True)
        write_atomically(path.parent / CA_FILE, to_pem(self._trusted).encode(), _PUBLIC_MODE)
        write_atomically(path, _pem(key) + certificate.public_bytes(_PEM))
        return certificate.not_valid_after_utc

    def _ca_certificate(self, key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
        builder = self._builder(self._issuer, key, CA_LIFE, is_authority=True)
        return builder.sign(key, hashes.SHA256())

    @property
    def _issuer(self) -> x509.Name:
        return self._name("dynamo certificate authority")

    def _name(self, common_name: str) -> x509.Name:
        return x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, self.cluster),
                x509.NameAttribute(NameOID.COMMON_NAME, common_name),
            ]
        )

    def _builder(
        self,
        name: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        life: timedelta,
        *,
        is_authority: bool,
    ) -> x509.CertificateBuilder:
        """The fields common to CA and node certificates. Python 3.13 requires all of them."""
        usage = x509.KeyUsage(
            digital_signature=True,
            key_cert_sign=is_authority,
            crl_sign=is_authority,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            encipher_only=False,
            decipher_only=False,
        )
        signing_key = key if is_authority else self._key
        signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key())
        return (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._issuer)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(self._now - _GRACE)
            .not_valid_after(self._now + life)
            .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
            .add_extension(signer, critical=False)
        )


def hosts_in_certificate(certs_dir: Path) -> list[str]:
    """The hosts in a node's certificate; empty without a certificate.

    Raises like `CertificateAuthority`.
    """
    path = certs_dir / NODE_FILE
    if not path.exists():
        return []
    extensions = _read_certificates(path)[0].extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [
        *names.get_values_for_type(x509.DNSName),
        *map(str, names.get_values_for_type(x509.IPAddress)),
    ]


def subject_alt_name_of(host: str) -> x509.GeneralName:
    """A host as a subject alternative name of a certificate: an IP address or a DNS name.

    Raises:
        ConfigError: it is neither an IP address nor a host name.
    """
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        name = host.encode("idna").decode().removesuffix(".")  # clients compare without that dot
    except UnicodeError:
        name = ""
    if not name or not all(char.isalnum() or char in "-._*" for char in name):
        raise ConfigError(
            f"{host!r} is not a valid host name or IP address; omit the scheme and port"
        )
    return x509.DNSName(name)


def _checked_cluster(cluster: str | None) -> str:
    if not cluster or not is_node_id(cluster):  # cluster names follow the rule for node ids
        raise ConfigError(
            "creating a CA requires --cluster, set to the [cluster] name (1 to 64 characters from"
            " a-z 0-9 . _ -)"
        )
    if flaw := why_invalid_cluster_name(cluster):
        raise ConfigError(f"{flaw}; choose a different [cluster] name")
    return cluster


def why_invalid_cluster_name(cluster: str) -> str:
    """Why the name of a cluster cannot be the host of a URI (RFC 5280, 4.2.1.6); "" if it can."""
    if "" not in cluster.split("."):
        return ""
    return (
        f"Go and Java cannot read certificates for cluster {cluster!r}, because the name ends with"
        " a dot or contains consecutive dots"
    )


def _cluster_in(certificate: x509.Certificate, directory: Path) -> str:
    names = certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    if not names or not (directory / CA_KEY_FILE).exists():
        raise ConfigError(
            f"{directory} does not contain a CA and its {CA_KEY_FILE}; specify the directory in"
            " which the certificates were originally created, not a node's directory"
        )
    return str(names[0].value)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _read_key(path: Path) -> ec.EllipticCurvePrivateKey:
    require_private_key(path)
    try:
        key = serialization.load_pem_private_key(path.read_bytes(), None)
    except (ValueError, TypeError) as error:
        raise ConfigError(f"{path} is damaged or encrypted; restore the file") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ConfigError(f"{path} was not created by `dynamo cert create`")
    return key


def _is_key_of(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> bool:
    return key.public_key() == certificate.public_key()


def _read_certificates(path: Path) -> list[x509.Certificate]:
    try:
        return read_certificates(path)
    except ValueError as error:
        raise ConfigError(f"{path} is damaged; restore or delete the file") from error
