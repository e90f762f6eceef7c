"""Verifies a request body against the checksums in its headers. Pure.

The headers are `Content-Digest` and `Repr-Digest` (RFC 9530), and the older `Digest` (RFC 3230) and
`Content-MD5` (RFC 1864). All of them cover the body as it is sent, with its `Content-Encoding`,
because partial uploads are rejected.
"""

import hashlib
from base64 import b64encode
from typing import Final, NamedTuple

from dynamo.http.header_cache import Headers

_ALGORITHMS: Final = {"sha-256": "sha256", "sha-512": "sha512", "sha": "sha1", "md5": "md5"}
"""The name in `hashlib`, by the name in a header."""

_HEADERS: Final = ("Content-Digest", "Repr-Digest", "Digest", "Content-MD5")


class Checksum(NamedTuple):
    """A digest that the body must have, in base64 without padding, or in hexadecimal."""

    header: str
    algorithm: str
    digest: str


def checksums_in(headers: Headers) -> tuple[Checksum, ...] | str:
    """The checksums of a request, or the reason why they cannot be verified.

    As RFC 9530 allows, an unknown algorithm is skipped if its header also lists a known one.
    """
    trailers = {name.strip().lower() for name in headers.get("Trailer", "").split(",")}
    checksums = []
    for header in _HEADERS:
        if header.lower() in trailers:
            return f"{header} is not supported as a trailer: send it as a header"
        if header not in headers:
            continue
        entries = [_parse_entry(header, entry) for entry in headers[header].split(",")]
        known = [entry for entry in entries if entry.algorithm in _ALGORITHMS]
        if not known:
            return (
                f"{header} must have the form sha-256=:BASE64:, with one of the algorithms"
                f" {', '.join(_ALGORITHMS)}"
            )
        checksums += known
    return tuple(dict.fromkeys(checksums))


def _parse_entry(header: str, entry: str) -> Checksum:
    if header == "Content-MD5":
        entry = f"md5={entry}"
    algorithm, _, digest = entry.partition(";")[0].partition("=")
    return Checksum(header, algorithm.strip().lower(), digest.strip(" \t:").rstrip("="))


class BodyVerifier:
    """Hashes a body piece by piece, so that a large one does not block the node."""

    def __init__(self, checksums: tuple[Checksum, ...]) -> None:
        self._checksums = checksums
        self._hashes = {
            algorithm: hashlib.new(_ALGORITHMS[algorithm], usedforsecurity=False)
            for algorithm in {checksum.algorithm for checksum in checksums}
        }

    def add(self, piece: bytes) -> None:
        """Hash the next piece of the body."""
        for hashed in self._hashes.values():
            hashed.update(piece)

    def describe_mismatch(self) -> str:
        """The reason to reject the body, or an empty string if it matches every checksum."""
        for header, algorithm, given in self._checksums:
            digest = self._hashes[algorithm].digest()
            encoded = b64encode(digest).decode()
            if given != encoded.rstrip("=") and given.lower() != digest.hex():
                return (
                    f"the request body does not match {header}, because its {algorithm} digest is"
                    f" {encoded}: correct the header, or send the body again"
                )
        return ""
