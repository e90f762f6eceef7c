"""Password hashes: one byte for the kind of password, then any salt and the digest.

A generated password has 256 random bits. There is nothing to guess, so SHA-256 protects it, and
checking it is quick. A password that a person chose is hashed with scrypt at OWASP's cost, which
takes 16 MiB and some tenths of a second.
"""

import base64
import hashlib
import re
from typing import Final

LOCAL_ADMIN: Final = "local-admin"
"""The user whose password each node keeps in its data directory. This user is never gossiped."""

GENERATED_PREFIX: Final = "dyn_"
GENERATED_BYTES: Final = 32
SALT_BYTES: Final = 16

CHOSEN_CHARS_MIN: Final = 8
CHOSEN_CHARS_MAX: Final = 256

_GENERATED: Final = b"g"
_CHOSEN: Final = b"s"


def generate_password(drawn: bytes) -> str:
    """A password from `GENERATED_BYTES` secret random bytes, safe in a URL and a shell."""
    return GENERATED_PREFIX + base64.urlsafe_b64encode(drawn).decode().rstrip("=")


def is_generated(password: str) -> bool:
    """Whether a password has the form of a generated one, such as from `dynamo prepare`."""
    return re.fullmatch(rf"{GENERATED_PREFIX}[A-Za-z0-9_-]{{43}}", password) is not None


def hash_generated_password(password: bytes) -> bytes:
    """The stored form of a generated password."""
    return _GENERATED + hashlib.sha256(password).digest()


def hash_chosen_password(password: bytes, salt: bytes) -> bytes:
    """The stored form of a chosen password. Slow."""
    return _CHOSEN + salt + hashlib.scrypt(password, salt=salt, n=2**14, r=8, p=5, dklen=32)


def salt_of(stored: bytes) -> bytes | None:
    """The salt of a chosen password; None for a generated one."""
    return stored[1 : 1 + SALT_BYTES] if stored[:1] == _CHOSEN else None
