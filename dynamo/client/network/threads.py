"""Starts real operating system threads, even in a program that gevent has monkey-patched.

gevent turns `threading.Thread` into a greenlet. An event loop in a greenlet counts as running in
the whole thread, so no second loop can start there, and Django refuses every query.

All threads here are daemons. A `ThreadPoolExecutor` takes no work once the main thread has ended,
and its exit hook waits for ever in a worker that uWSGI has forked.
"""

import _thread
import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any


def unpatched_attribute(module: ModuleType, name: str) -> Any:  # noqa: ANN401 - whatever the module has
    """The original attribute of a standard module, even if gevent has monkey-patched it."""
    if _gevent() is None:
        return getattr(module, name)
    return _gevent().monkey.get_original(module.__name__, name)


def start_thread(run: Callable[[], None], name: str) -> Callable[[float], object]:
    """Call `run` in a new thread. Returns its `join` function, which takes a timeout.

    Raises:
        RuntimeError: no thread can be started.
    """
    gevent = _gevent()
    if gevent is None:
        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        return thread.join

    def run_and_free_hub() -> None:
        try:
            run()
        finally:
            gevent.get_hub().destroy(destroy_loop=True)  # otherwise the hub's file descriptors leak
            running.release()

    running = unpatched_attribute(_thread, "allocate_lock")()
    running.acquire()
    unpatched_attribute(_thread, "start_new_thread")(run_and_free_hub, ())
    return partial(running.acquire, True)


class CrossThreadEvent:
    """An event that only its creating thread waits for, and that any thread may set.

    Under gevent, the wait lets other greenlets run.
    """

    def __init__(self) -> None:
        gevent = _gevent()
        self._event = (threading if gevent is None else import_module("gevent.event")).Event()
        self._hub = None if gevent is None else gevent.get_hub()

    def set(self) -> None:
        """End the wait."""
        if self._hub is None:
            self._event.set()
        elif (loop := self._hub.loop) is not None:  # None: the creator's thread has ended
            loop.run_callback_threadsafe(self._event.set)

    def wait(self, timeout_s: float) -> bool:
        """Wait for the event. Returns False after `timeout_s`."""
        return bool(self._event.wait(min(timeout_s, threading.TIMEOUT_MAX)))


def _gevent() -> Any:  # noqa: ANN401 - gevent is not a dependency, so its types are unknown
    """The module `gevent` if it has patched this program; else None."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_anything_patched() else None
