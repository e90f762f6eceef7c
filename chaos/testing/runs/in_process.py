"""Safeguards for a run that uses this process instead of a fork."""

import os
import random
import signal
import threading
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Final

from chaos.testing.runs.failures import Hang

_HANG_SIGNAL: Final = signal.SIGUSR2  # pytest-timeout uses SIGALRM
_PROXY_VARIABLES: Final = ("no_proxy", "NO_PROXY")


@contextmanager
def guard_this_process(timeout_s: float) -> Iterator[None]:
    """Raise `Hang` in the block after `timeout_s`, and undo the runner's own global changes.

    Only the main thread can be interrupted, so there is no timeout in other threads.
    """
    with ExitStack() as undo:
        undo.callback(random.setstate, random.getstate())
        for name in _PROXY_VARIABLES:
            undo.callback(_restore_variable, name, os.environ.get(name))
        if threading.current_thread() is threading.main_thread():
            previous = signal.signal(_HANG_SIGNAL, _raise_hang)
            undo.callback(signal.signal, _HANG_SIGNAL, previous or signal.SIG_DFL)
            arguments = (threading.get_ident(), _HANG_SIGNAL)
            timer = threading.Timer(timeout_s, signal.pthread_kill, arguments)
            timer.start()
            undo.callback(timer.join)
            undo.callback(timer.cancel)
        yield


def _restore_variable(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value


def _raise_hang(_: int, frame: FrameType | None) -> None:
    __tracebackhide__ = True
    modules = {caller.f_globals.get("__name__") for caller, _ in traceback.walk_stack(frame)}
    if "bdb" not in modules:  # do not interrupt a debugger's prompt
        raise Hang("the test was still waiting here when its real-time limit expired")
