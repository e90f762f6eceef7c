"""Refuses what a quick test must not use: the network, the terminal, processes and real time.

It listens to Python's audit events, so it sees every thread and every library. A refusal is also
recorded, and fails the test even if the code under test swallows the exception.
"""

import ipaddress
import socket
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

import pytest
import uvloop


class NotQuick(Exception):
    """A quick test has used something that differs between machines."""


class Guard:
    """The guard of one test.

    Attributes:
        refusals: what was refused and is not yet reported.
    """

    def __init__(self, sockets: list[weakref.ref[socket.socket]]) -> None:
        self.refusals: list[NotQuick] = []
        self._sockets = sockets
        self._own_ports: set[int] = set()

    def raise_refusal(self) -> None:
        """Raise the first refusal since the last call, if there was one."""
        refusals, self.refusals = self.refusals, []
        if refusals:
            raise refusals[0]

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Guard this process."""
        _add_audit_hook()
        _HANDLERS.update(
            {
                "open": self._check_path,
                "socket.__new__": lambda one, *_: self._note_socket(one),
                "socket.bind": self._note_port,
                **dict.fromkeys(_SENDS, self._check_destination),
                **dict.fromkeys(_LOOKUPS, self._check_lookup),
                **dict.fromkeys(_REVERSE_LOOKUPS, self._check_reverse_lookup),
                **dict.fromkeys(_SPAWNS, lambda *_: self._refuse("start a process")),
            }
        )
        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(uvloop, "Loop", lambda: self._refuse("run uvloop's real clock"))
                for name in ("process_time", "thread_time"):
                    patch.setattr(time, name, self._refused_to_tests(getattr(time, name)))
                yield
        finally:
            _HANDLERS.clear()

    def _refuse(self, action: str) -> None:
        refusal = NotQuick(
            f"a quick test must not {action}. Replace that, or mark the test with pytest.mark.slow"
        )
        self.refusals.append(refusal)
        raise refusal

    def _note_socket(self, one: object) -> None:
        if isinstance(one, socket.socket):
            self._sockets.append(weakref.ref(one))

    def _note_port(self, _: socket.socket, address: object) -> None:
        if isinstance(address, tuple):
            self._own_ports.add(address[1])

    def _check_path(self, path: object, *_: object) -> None:
        if path == "/dev/tty":
            self._refuse("open the terminal")

    def _check_destination(self, _: socket.socket, address: object) -> None:
        if not isinstance(address, tuple):
            return
        if not _is_loopback(address[0]):
            self._refuse(f"connect to {address[0]}")
        if address[1] in _SERVICE_PORTS and address[1] not in self._own_ports:
            self._refuse(f"connect to port {address[1]}, where the caller may run a server")

    def _check_lookup(self, host: str | bytes | None, *_: object) -> None:
        if not _is_loopback(host) and _parse_address(host) is None:
            self._refuse(f"look up {host!r}")

    def _check_reverse_lookup(self, address: str | tuple[str, int]) -> None:
        host = address[0] if isinstance(address, tuple) else address
        if not _is_loopback(host):
            self._refuse(f"look up {host!r}")

    def _refused_to_tests(self, cpu_clock: Callable[[], float]) -> Callable[[], float]:
        def read() -> float:
            if ".test_" in sys._getframe(1).f_globals["__name__"]:
                self._refuse("measure CPU time")
            return cpu_clock()

        return read


_SERVICE_PORTS = range(1024, 18_000)
"""These include the default ports of the store and Redis. `free_base_port` gives higher ones."""

_SENDS = ("socket.connect", "socket.sendto", "socket.sendmsg")
_LOOKUPS = ("socket.getaddrinfo", "socket.gethostbyname")
_REVERSE_LOOKUPS = ("socket.gethostbyaddr", "socket.getnameinfo")
_SPAWNS = ("subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system")

_HANDLERS: dict[str, Callable[..., None]] = {}
"""By audit event. A hook cannot be removed, so this is empty between quick tests."""


@cache
def _add_audit_hook() -> None:
    def hook(event, arguments):
        if event in _HANDLERS:
            _HANDLERS[event](*arguments)

    sys.addaudithook(hook)


def _parse_address(host):
    try:
        address = ipaddress.ip_address(host.decode() if isinstance(host, bytes) else host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def _is_loopback(host) -> bool:
    if (address := _parse_address(host)) is not None:
        return address.is_loopback or address.is_unspecified
    return host in (None, "", b"", "localhost", b"localhost")
