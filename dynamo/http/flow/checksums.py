"""Verifies a request body against the checksums in its headers and trailers.

The fields are `Content-Digest` and `Repr-Digest` (RFC 9530), and the older `Digest` (RFC 3230) and
`Content-MD5` (RFC 1864). All of them cover the body as it is sent, with its `Content-Encoding`,
because partial uploads are rejected.
"""

import asyncio
import hashlib
from base64 import b64encode
from collections.abc import Sequence
from typing import Final, NamedTuple

from dynamo.http.header_cache import Headers

_ALGORITHMS: Final = {"sha-256": "sha256", "sha-512": "sha512", "sha": "sha1", "md5": "md5"}
"""The name in `hashlib`, by the name in a header."""

_HEADERS: Final = ("Content-Digest", "Repr-Digest", "Digest", "Content-MD5")
_SLICE_BYTES: Final = 256 * 1024


class Checksum(NamedTuple):
    """A digest that the body must have, in base64 without padding, or in hexadecimal."""

    header: str
    algorithm: str
    digest: str


def checksum_trailers(lines: Sequence[tuple[bytes, bytes]]) -> Headers:
    """The checksum fields among a request's trailer lines. Repeated fields are joined."""
    return {
        header: b",".join(texts).decode("latin-1")
        for header in _HEADERS
        if (texts := [text for name, text in lines if name.lower() == header.lower().encode()])
    }


def checksums_in(headers: Headers, trailers: Headers | None = None) -> tuple[Checksum, ...] | str:
    """The checksums of a request, or the reason why they cannot be verified.

    As RFC 9530 allows, an unknown algorithm is skipped if its header also lists a known one.
    """
    announced = {name.strip().lower() for name in headers.get("Trailer", "").split(",")}
    checksums = []
    for header in _HEADERS:
        if header.lower() in announced and header not in (trailers or ()):
            return f"the announced trailer {header} did not arrive: send it as a header"
        texts = [fields[header] for fields in (headers, trailers) if fields and header in fields]
        if not texts:
            continue
        entries = [_parse_entry(header, entry) for entry in ",".join(texts).split(",")]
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


async def find_mismatch(body: bytes, checksums: tuple[Checksum, ...]) -> str:
    """The reason to reject the body, or an empty string if it matches every checksum."""
    digests: dict[str, bytes] = {}
    for header, algorithm, given in checksums:
        if algorithm not in digests:
            hashed = hashlib.new(_ALGORITHMS[algorithm], usedforsecurity=False)
            for at in range(0, len(body), _SLICE_BYTES):
                hashed.update(body[at : at + _SLICE_BYTES])
                await asyncio.sleep(0)  # so that a large body does not block the node
            digests[algorithm] = hashed.digest()
        encoded = b64encode(digests[algorithm]).decode()
        if given != encoded.rstrip("=") and given.lower() != digests[algorithm].hex():
            return (
                f"the request body does not match {header}, because its {algorithm} digest is"
                f" {encoded}: correct the checksum, or send the body again"
            )
    return ""
