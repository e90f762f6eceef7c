"""Checks passwords, so that neither guessing nor slow hashes hold up working applications.

A generated password is checked by one SHA-256. A user-chosen password is hashed in a thread the
first time, and recognised by a quick keyed hash from then on. Only passwords that are not
recognised count against a limit, so nobody can lock out a client that has logged in, or has a
generated password.
"""

import asyncio
import hashlib
import ipaddress
from collections.abc import Awaitable, Callable, Hashable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from hmac import compare_digest
from typing import Final, TypeVar

from dynamo.core.users.passwords import hash_chosen_password, hash_generated_password, salt_of
from dynamo.core.users.rates import RateLimiter
from dynamo.errors import Overloaded, TooManyRequests

ATTEMPTS_MAX: Final = 5
ATTEMPTS_S: Final = 60.0
"""The period in which one IP address may try `ATTEMPTS_MAX` passwords for one user.

A password counts only once, and not at all if `is_known_match` accepts it.
"""

HASHES_MAX: Final = 16
"""The most slow password hashes that may be queued for the hashing thread."""

_REMEMBERED_MAX: Final = 8192  # twice the number of passwords that can be valid at one time

_K = TypeVar("_K")
_V = TypeVar("_V")


class PasswordChecker:
    """Compares passwords with their stored hashes."""

    def __init__(self, secret_bytes: Callable[[int], bytes]) -> None:
        self._secret_bytes = secret_bytes
        self._attempts = RateLimiter(ATTEMPTS_S)
        # Stored hash -> fast keyed hash of the password.
        self._recognised_hashes: dict[bytes, bytes] = {}
        self._counted_attempts: dict[Hashable, None] = {}
        self._hashes: dict[tuple[bytes, bytes], asyncio.Future[bytes]] = {}
        self._pending_hashes: set[asyncio.Future[bytes]] = set()
        self._thread = ThreadPoolExecutor(1, "passwords")

    def close(self) -> None:
        """Cancel the queued hash computations."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def is_known_match(self, password: bytes, stored: Sequence[bytes]) -> bool:
        """Whether a password is known to match one of the stored hashes. Computes no slow hash."""
        for form in stored:
            if form in self._recognised_hashes:
                if compare_digest(self._recognised_hashes[form], self._keyed_hash(password)):
                    return True
            elif compare_digest(form, hash_generated_password(password)):
                return True
        return False

    async def verify(self, user: str, password: bytes, stored: Sequence[bytes], host: str) -> None:
        """Check a password with the slow hash.

        If it is right, `is_known_match` accepts it from now on.

        Raises:
            TooManyRequests: this address has tried too many passwords for this user.
            Overloaded: too many hashes wait.
        """
        keyed = self._keyed_hash(password)
        subject = (user, _network_of(host))
        # Repeats of one password count as one attempt: they come from a connection pool, or from a
        # worker with an outdated password.
        attempt = subject, keyed
        if attempt not in self._counted_attempts:
            now_s = asyncio.get_running_loop().time()
            if wait_s := self._attempts.acquire_or_get_wait_s(subject, ATTEMPTS_MAX, now_s):
                raise TooManyRequests("too many incorrect passwords from this address", wait_s)
            _remember(self._counted_attempts, attempt, None)
        for form in stored:
            salt = None if form in self._recognised_hashes else salt_of(form)
            if salt is not None and compare_digest(form, await self.slow_hash(password, salt)):
                _remember(self._recognised_hashes, form, keyed)
                self._attempts.forget(subject)
                return

    def slow_hash(self, password: bytes, salt: bytes) -> Awaitable[bytes]:
        """The slow hash of a user-chosen password. It is cached, even if the password is wrong.

        Raises:
            Overloaded: too many hashes wait.
        """
        name = salt, self._keyed_hash(password)
        if name not in self._hashes:
            if len(self._pending_hashes) >= HASHES_MAX:
                raise Overloaded(
                    f"the limit of {HASHES_MAX} concurrent password checks has been reached; try"
                    " again"
                )
            loop = asyncio.get_running_loop()
            hashing = loop.run_in_executor(self._thread, hash_chosen_password, password, salt)
            self._pending_hashes.add(hashing)
            hashing.add_done_callback(partial(self._on_hashed, name))
            _remember(self._hashes, name, hashing)
        return asyncio.shield(self._hashes[name])

    def _on_hashed(self, name: tuple[bytes, bytes], hashing: asyncio.Future[bytes]) -> None:
        self._pending_hashes.discard(hashing)
        if hashing.cancelled() or hashing.exception():
            self._hashes.pop(name, None)

    def _keyed_hash(self, password: bytes) -> bytes:
        return hashlib.blake2b(password, key=self._hash_key, digest_size=32).digest()

    @cached_property
    def _hash_key(self) -> bytes:
        return self._secret_bytes(32)


def _remember(memory: dict[_K, _V], name: _K, value: _V) -> None:
    memory[name] = value
    if len(memory) > _REMEMBERED_MAX:
        del memory[next(iter(memory))]


def _network_of(host: str) -> str:
    """An IPv4 address, or the /64 of an IPv6 address, since one machine may own a whole /64."""
    if ":" not in host:
        return host
    address = ipaddress.IPv6Address(host.partition("%")[0])
    return str(address.ipv4_mapped or ipaddress.IPv6Network((address, 64), strict=False))
