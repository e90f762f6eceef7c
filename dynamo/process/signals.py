"""Signal handling for a node and its supervisor."""

import asyncio
import faulthandler
import logging
import signal
import sys
from collections.abc import Awaitable

from dynamo.process.standard_streams import open_crash_output

log = logging.getLogger(__name__)

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)

IGNORED_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that only log a warning. Their default action would kill the node.

Operators may send them out of habit, since other servers reload settings or reopen logs on them.
"""


def install_signal_handlers() -> None:
    """Install the signal handlers. Once the event loop runs, it takes over the stop signals."""

    def ignore(number: int, _: object) -> None:
        log.warning(
            "signal ignored: restart the node to apply new settings; SIGTERM stops it",
            extra={"signal": signal.Signals(number).name},
        )

    faulthandler.enable(open_crash_output())
    for number in STOP_SIGNALS:  # process 1 of a container gets no signal without a handler
        signal.signal(number, lambda *_: sys.exit(0))
    for number in IGNORED_SIGNALS:
        signal.signal(number, ignore)
        signal.siginterrupt(number, False)


def make_stop_signal_event() -> asyncio.Event:
    """An event that is set by the signals that stop a local cluster."""
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP):
        loop.add_signal_handler(number, stopping.set)
    return stopping


async def run_unless_stopped(stopping: asyncio.Event, work: Awaitable[None]) -> bool:
    """Run `work`, but cancel it when `stopping` is set. Returns whether it was finished."""
    task = asyncio.ensure_future(work)
    waiting = asyncio.ensure_future(stopping.wait())
    try:
        await asyncio.wait((task, waiting), return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            await task
            return True
        return False
    finally:
        task.cancel()
        waiting.cancel()
        await asyncio.wait((task, waiting))
