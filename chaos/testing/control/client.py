"""Starts the control process of a cluster (`process.py`), and sends it requests.

This code runs in the test's process, which may freeze its clock, patch `socket`, `subprocess` or
`threading`, and fork. It therefore uses only the underlying C modules, starts no threads, and lets
the kernel enforce timeouts. It never signals by closing a pipe, because a forked child would keep
the pipe open.

A request is a single datagram that contains a JSON list of words and carries a socket for the
replies. Threads and forked children can therefore send requests without a lock, and each reads only
its own replies.
"""

import _socket
import json
import pickle
import posix
import signal
import struct
import weakref
from _thread import allocate_lock
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from os import environ
from typing import Final

from chaos.clusters.local.modules import module_command
from chaos.errors import ClusterError, SettingError

REQUEST_BYTES_MAX: Final = 2048  # the maximum datagram size on macOS
REPLY_LENGTH: Final = struct.Struct("!I")

_SILENCE_S_MAX: Final = 600.0  # longer than the sum of a request's timeouts
_STOP_S_MAX: Final = 60.0


class ReplyKind(Enum):
    """The kind of a control process's reply, which is sent as a length and a pickled pair.

    The pair is (kind, content).
    """

    PROGRESS = auto()  # a progress message during startup
    APPLIED = auto()  # the change is made, but the nodes may not have noticed it
    RESULT = auto()  # the final reply: a string, or the exception to raise


class PendingRequest:
    """A request that has been sent. Its replies are not read until `wait` is called."""

    def __init__(self, replies: _socket.socket, say: Callable[[str], None]) -> None:
        self._replies = replies
        self._say = say
        self._close = weakref.finalize(self, replies.close)
        self._lock = allocate_lock()
        self._result: str | Exception | None = None

    def wait(self, until: ReplyKind = ReplyKind.RESULT) -> str:
        """Wait for a reply of this kind, or for the result. Returns the result if it arrived."""
        with self._lock:
            while self._result is None:
                kind, content = self._read_reply()
                if kind is ReplyKind.RESULT:
                    self._result = content
                    self._close()
                elif kind is ReplyKind.PROGRESS:
                    self._say(str(content))
                elif kind is until:
                    return ""
        if isinstance(self._result, Exception):
            raise self._result
        return self._result

    def _read_reply(self) -> tuple[ReplyKind, str | Exception]:
        try:
            (length,) = REPLY_LENGTH.unpack(self._read(REPLY_LENGTH.size))
            kind, content = pickle.loads(self._read(length))
        except (OSError, EOFError) as error:
            return ReplyKind.RESULT, _no_answer(error)
        return kind, content

    def _read(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            if not (part := self._replies.recv(length - len(data))):
                raise EOFError("it has exited")
            data += part
        return data


class ControlClient:
    """Starts a control process, which runs until `stop` is called or this process exits."""

    def __init__(self, nodes: int, data_dir: str, say: Callable[[str], None]) -> None:
        self._owner_pid = posix.getpid()
        self._say = say
        module = module_command("chaos.testing.control.process")
        self._requests, theirs = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_DGRAM)
        self._requests.settimeout(_STOP_S_MAX)
        theirs.settimeout(None)
        try:
            self._pid = posix.posix_spawn(
                module[0],
                [*module, str(self._owner_pid), str(nodes), data_dir],
                environ,
                file_actions=[(posix.POSIX_SPAWN_DUP2, theirs.fileno(), 0)],
                setpgroup=0,  # Ctrl-C on a terminal must reach only the test
                setsigdef=[signal.SIGCHLD],
                setsigmask=[],
            )
        finally:
            theirs.close()

    def send(self, *words: str, timeout_s: float = _SILENCE_S_MAX) -> PendingRequest:
        """Send a request, without waiting for a reply."""
        for word in words:
            if not isinstance(word, str):
                raise SettingError(
                    f'a node group must be a string such as "n1,n2", got {word!r:.40}'
                )
        if len(request := json.dumps(words).encode()) > REQUEST_BYTES_MAX:
            raise SettingError(f"arguments too long: {words!r:.40}; write node groups as n1,n2")
        ours, theirs = _socket.socketpair()
        ours.settimeout(timeout_s)
        pending = PendingRequest(ours, self._say)
        attached = _socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("i", theirs.fileno())
        try:
            self._requests.sendmsg([request], [attached])
        except OSError as error:
            raise _no_answer(error) from error
        finally:
            theirs.close()
        return pending

    def stop(self) -> None:
        """Stop the nodes and wait for the process to exit. A forked child stops nothing."""
        try:
            if posix.getpid() == self._owner_pid:
                with suppress(ClusterError):
                    self.send("stop", timeout_s=_STOP_S_MAX).wait()
                with suppress(ChildProcessError):  # a SIGCHLD handler has already reaped it
                    if not posix.waitpid(self._pid, posix.WNOHANG)[0]:
                        posix.kill(self._pid, signal.SIGKILL)  # its nodes exit with it
                        posix.waitpid(self._pid, 0)
        finally:
            self._requests.close()


def _no_answer(cause: Exception) -> ClusterError:
    return ClusterError(
        f"the cluster's control process is not responding ({cause}); start a new cluster"
    )
