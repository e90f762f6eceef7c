"""Asks Linux whether anything in this process can still happen without time passing."""

import os
import re
import socket
import struct
from collections.abc import Iterable

_THREADS = "/proc/self/task"
_STATUS = re.compile(rb"\nState:\t(\w).*\nvoluntary_ctxt_switches:\t(\d+)", re.DOTALL)

_TCP_INFO = struct.Struct("B23xI")  # tcpi_state and tcpi_unacked
_TCP_LISTEN = 10

IS_OBSERVABLE = os.path.isdir(_THREADS)


def other_threads_sleep() -> bool:
    """Whether there was an instant in this call at which all other threads were blocked.

    A thread that waits for a CPU or a disk does not sleep. One that waits for the GIL does, but
    each read of a status releases the GIL and wakes it. A thread that ran between the two passes
    has another count of context switches.
    """
    switches = _switches_of_sleepers()
    return switches is not None and (not switches or switches == _switches_of_sleepers())


def _switches_of_sleepers() -> dict[str, bytes] | None:
    """The context switches of each other thread, or None if one is awake."""
    own, switches = os.path.basename(os.readlink("/proc/thread-self")), {}
    for thread in os.listdir(_THREADS):
        if thread == own:
            continue
        try:
            with open(f"{_THREADS}/{thread}/status", "rb", buffering=0) as file:
                status = _STATUS.search(file.read())
        except (FileNotFoundError, ProcessLookupError):  # it has just exited
            return None
        if status is None or status[1] != b"S":
            return None
        switches[thread] = status[2]
    return switches


def packets_are_in_flight(sockets: Iterable[socket.socket]) -> bool:
    """Whether a TCP socket has sent something that its peer's kernel has not acknowledged.

    Delayed acknowledgements are sent first, which also releases what Nagle's algorithm holds back.
    """
    acknowledging = [one for one in sockets if _acknowledge(one)]
    return any(map(_awaits_acknowledgement, acknowledging))


def _acknowledge(one: socket.socket) -> bool:
    try:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
    except OSError:  # closed, or not TCP
        return False
    return True


def _awaits_acknowledgement(one: socket.socket) -> bool:
    try:
        info = one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return False
    state, packets = _TCP_INFO.unpack(info)
    return packets > 0 and state != _TCP_LISTEN  # a listener counts its backlog there
