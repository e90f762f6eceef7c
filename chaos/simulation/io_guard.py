"""Raises an error when simulated code uses real clocks, randomness, threads or sockets.

A simulation is useful only if its seed fully determines the result. Accidental real IO would appear
to work, and surface months later as a failure that cannot be replayed. The relevant standard
library functions are therefore replaced while a simulation runs, for its thread only, and each call
raises a `RealIoError` that names the caller. Swallowing the error does not hide it: the guard
(`loop.seal`) records it, and `IoGuard.raise_first_violation` raises it at the end.

The guard cannot detect functions that were imported by name beforehand
(`from time import monotonic`), or calls made directly by C code (`datetime.now`). Lint rules and
trace comparisons cover those cases.
"""

import os
import random
import socket
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from chaos.simulation import interception
from chaos.simulation.interception import Handler, InterceptedFunction, intercept_functions

# Exempt packages: log records have real timestamps, and Hypothesis times garbage collection.
_TRUSTED = frozenset({"logging", "hypothesis"})

# These packages only do IO for their callers, so `RealIoError` names the code that called them.
_CARRIERS = frozenset(
    {"random", "secrets", "uuid", "tempfile", "threading", "socket", "subprocess", "concurrent"}
)

_CLOCK_NAMES = (
    "time",
    "time_ns",
    "monotonic",
    "monotonic_ns",
    "perf_counter",
    "perf_counter_ns",
    "process_time",
    "process_time_ns",
    "sleep",
)

SHARED_GENERATOR_METHODS = tuple(name for name in random.__all__ if name.islower())
"""The functions in `random`. They share one hidden generator, which any code may have advanced."""

GUARDED_SITES = (
    *(InterceptedFunction(time, name, f"time.{name}") for name in _CLOCK_NAMES),
    *(InterceptedFunction(random, name, f"random.{name}") for name in SHARED_GENERATOR_METHODS),
    InterceptedFunction(random.Random, "seed", "random.Random.seed"),
    InterceptedFunction(os, "urandom", "os.urandom"),
    InterceptedFunction(random, "_urandom", "random.SystemRandom"),
    InterceptedFunction(threading.Thread, "start", "threading.Thread.start"),
    InterceptedFunction(socket.socket, "__init__", "socket.socket"),
    InterceptedFunction(socket, "getaddrinfo", "socket.getaddrinfo"),
    InterceptedFunction(subprocess.Popen, "__init__", "subprocess.Popen"),
)

_OWN_FILES = (__file__, interception.__file__)


class RealIoError(Exception):
    """Simulated code tried to use a real clock, socket, thread or other outside resource.

    Attributes:
        what: the function or resource that the code asked for.
        stack: the stack of that call.
    """

    def __init__(self, what: str, frame: FrameType) -> None:
        where = f"{frame.f_code.co_filename}:{frame.f_lineno}, in {frame.f_code.co_name}"
        super().__init__(f"{what} was called inside a simulation by {where}")
        self.what = what
        self.stack = traceback.extract_stack(frame)


class IoGuard:
    """Blocks real IO in one simulation, and records each attempt in `escapes`."""

    def __init__(self) -> None:
        self.escapes: list[RealIoError] = []

    def record_violation(self, what: str) -> RealIoError:
        """Record an attempt to use `what`, and return the error to raise."""
        escape = RealIoError(what, _asker())
        self.escapes.append(escape)
        return escape

    def raise_first_violation(self) -> None:
        """Raise the error of the first attempt at real IO, if there was one."""
        if self.escapes:
            raise self.escapes[0]

    def make_refusing_handler(self, what: str) -> Handler:
        """Build a handler that calls the original for trusted callers, and otherwise raises."""

        def guarded(original: Callable[..., Any], /, *args: object, **options: object) -> object:
            if _package(_asker()) in _TRUSTED:
                return original(*args, **options)
            raise self.record_violation(what)

        return guarded


@contextmanager
def forbid_real_io() -> Iterator[IoGuard]:
    """Inside the block, real clocks, randomness, sockets and threads raise in this thread."""
    seal = IoGuard()

    def seed(
        original: Callable[..., Any], rng: random.Random, a: object = None, version: int = 2
    ) -> object:
        if a is not None:
            return original(rng, a, version)
        return seal.make_refusing_handler("random.Random() without a seed")(original, rng)

    guards = {site.key: seal.make_refusing_handler(site.key) for site in GUARDED_SITES}
    with intercept_functions(GUARDED_SITES, guards | {"random.Random.seed": seed}, are_guards=True):
        yield seal


def _asker() -> FrameType:
    """The frame that asked for real IO: the innermost outside the guard and `_CARRIERS`."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if frame.f_code.co_filename not in _OWN_FILES and _package(frame) not in _CARRIERS:
            return frame
        frame = frame.f_back
    return sys._getframe(1)


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]
