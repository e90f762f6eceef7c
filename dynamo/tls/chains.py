"""Reads the chain of a certificate from PEM files: its issuers, and when it is valid."""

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
    """The first certificate, followed by its issuers. Unrelated certificates are left out."""
    chain = [certificates[0]]
    for _ in certificates:
        issuers = [candidate for candidate in certificates if _has_issued(candidate, chain[-1])]
        # A file may still have the expired certificate of an authority beside the renewed one.
        latest = max(issuers, key=lambda issuer: issuer.not_valid_after_utc, default=chain[-1])
        if latest in chain:
            break
        chain.append(latest)
    return chain


def validity_period_s(chain: Sequence[x509.Certificate]) -> tuple[float, float]:
    """The period in which every certificate of a chain is valid, in Unix time."""
    return (
        max(certificate.not_valid_before_utc for certificate in chain).timestamp(),
        min(certificate.not_valid_after_utc for certificate in chain).timestamp(),
    )


def public_keys_of(certificates: Sequence[x509.Certificate]) -> frozenset[bytes]:
    """The certificates' public keys. They identify a CA even after a renewal, which keeps them."""
    form = Encoding.DER, PublicFormat.SubjectPublicKeyInfo
    return frozenset(certificate.public_key().public_bytes(*form) for certificate in certificates)


def to_pem(certificates: Sequence[x509.Certificate]) -> str:
    """The certificates as PEM text, without duplicates."""
    return "".join(
        certificate.public_bytes(Encoding.PEM).decode()
        for certificate in dict.fromkeys(certificates)
    )


def parse_pem(pem: str) -> list[x509.Certificate]:
    """The certificates in a text; none if it is damaged."""
    try:
        return x509.load_pem_x509_certificates(pem.encode())
    except (ValueError, x509.InvalidVersion):
        return []


def with_renewed_authorities(known_pem: str, offered_pem: str) -> str:
    """The known CA certificates, each replaced by its renewal if `offered_pem` has one.

    A renewal has the same name and key, expires later, and was signed by one of the known CAs. So
    it lets nobody issue certificates who could not before.
    """
    known = parse_pem(known_pem)
    signed = [
        new
        for new in parse_pem(offered_pem)
        if any(_has_issued(authority, new) for authority in known)
    ]

    def latest(old: x509.Certificate) -> x509.Certificate:
        same = (new for new in signed if (new.subject, new.issuer) == (old.subject, old.issuer))
        renewals = (new for new in same if public_keys_of([new]) == public_keys_of([old]))
        return max([old, *renewals], key=lambda certificate: certificate.not_valid_after_utc)

    try:
        successors = list(map(latest, known))
    except (ValueError, UnsupportedAlgorithm):  # a name or key that cannot be read
        return known_pem
    return known_pem if successors == known else to_pem(successors)


def is_issued_by(der: bytes, issuers_pem: str) -> bool:
    """Whether one of these authorities has signed a certificate."""
    try:
        shown = x509.load_der_x509_certificate(der)
    except ValueError:
        return False
    return any(_has_issued(issuer, shown) for issuer in parse_pem(issuers_pem))


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True
