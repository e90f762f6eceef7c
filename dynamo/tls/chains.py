"""Reads the chain of a certificate from PEM files: when it is valid, and who vouches for it."""

from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat


def read_certificates(path: Path) -> list[x509.Certificate]:
    """The certificates in a file, at least one.

    Raises:
        OSError: it cannot be read.
        ValueError: it has none, or a damaged one.
    """
    return x509.load_pem_x509_certificates(path.read_bytes())


def chain_of(certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """The first certificate, then its issuers among the others. The rest proves nothing of it."""
    chain = [certificates[0]]
    for _ in certificates:
        issuers = [one for one in certificates if _has_issued(one, chain[-1])]
        # A file may still have the expired certificate of an authority beside the renewed one.
        latest = max(issuers, key=lambda one: one.not_valid_after_utc, default=chain[-1])
        if latest in chain:
            break
        chain.append(latest)
    return chain


def validity_s(chain: Sequence[x509.Certificate]) -> tuple[float, float]:
    """From when until when all of a chain is valid, in Unix time."""
    return (
        max(one.not_valid_before_utc for one in chain).timestamp(),
        min(one.not_valid_after_utc for one in chain).timestamp(),
    )


def keys_of(certificates: Sequence[x509.Certificate]) -> frozenset[bytes]:
    """Their public keys. A renewed authority keeps its key."""
    form = Encoding.DER, PublicFormat.SubjectPublicKeyInfo
    return frozenset(one.public_key().public_bytes(*form) for one in certificates)


def issuers_in_pem(certificate: Path, authority: Path) -> str:
    """The authorities in a file, and the intermediate ones behind a certificate in another.

    Raises:
        OSError: a file cannot be read.
        ValueError: it has no certificate, or a damaged one.
    """
    issuers = [*read_certificates(authority), *read_certificates(certificate)[1:]]
    return "".join(one.public_bytes(Encoding.PEM).decode() for one in dict.fromkeys(issuers))


def is_issued_by(der: bytes, issuers_pem: str) -> bool:
    """Whether one of some authorities has signed a certificate."""
    try:
        shown = x509.load_der_x509_certificate(der)
        issuers = x509.load_pem_x509_certificates(issuers_pem.encode())
    except ValueError:
        return False
    return any(_has_issued(issuer, shown) for issuer in issuers)


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True
