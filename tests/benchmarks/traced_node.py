"""Runs `dynamo`, and records on a timeline whatever may delay the requests of a node.

    python -m tests.benchmarks.traced_node TIMELINE_DIRECTORY serve ...

Each line of the timeline has an event's start, its end and its name. All processes of a machine
share the monotonic clock, so `tail_latency.py` can match the events with slow requests.
"""

import asyncio
import gc
import os
import resource
import sys
import time
import types
from functools import wraps
from operator import sub
from pathlib import Path

from dynamo.cli import main
from dynamo.node.node import Node
from dynamo.node.peers.inbound import InboundRequestGate
from dynamo.node.tasks import Tasks
from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.disk.log.log_files import LogWriter

EVENT_S_MIN = 0.002
TICK_S = 0.005


class Timeline:
    """Appends the events that last at least `EVENT_S_MIN` to a file."""

    def __init__(self, path):
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def record(self, name, began_s):
        if (ended_s := time.monotonic()) - began_s >= EVENT_S_MIN:
            os.write(self._file, f"{began_s} {ended_s} {name}\n".encode())

    def time_method(self, cls, method, name_of):
        original = getattr(cls, method)

        @wraps(original)
        def timed(*args, **kwargs):
            began_s = time.monotonic()
            try:
                return original(*args, **kwargs)
            finally:
                self.record(name_of(*args), began_s)

        setattr(cls, method, timed)

    def time_collections(self):
        began_s = 0.0

        def on_phase(phase, details):
            nonlocal began_s
            if phase == "start":
                began_s = time.monotonic()
            else:
                self.record(f"garbage collection, generation {details['generation']}", began_s)

        gc.callbacks.append(on_phase)

    def time_jobs(self):
        run = Tasks._run

        @types.coroutine
        def timed_steps(coroutine, name):
            resume, argument = coroutine.send, None
            while True:
                began_s = time.monotonic()
                try:
                    awaited = resume(argument)
                except StopIteration:
                    return
                finally:
                    self.record(f"job: {name}", began_s)
                try:
                    resume, argument = coroutine.send, (yield awaited)
                except BaseException as error:
                    resume, argument = coroutine.throw, error

        async def timed_run(tasks, coroutine, name):
            await timed_steps(run(tasks, coroutine, name), name)

        Tasks._run = timed_run

    def time_event_loop(self):
        """Record late timers, and whether the loop was computing or waiting for a core."""
        start = Node.start

        async def start_ticking(node, *args, **kwargs):
            loop = asyncio.get_running_loop()
            statistics = os.open("/proc/thread-self/schedstat", os.O_RDONLY)

            def sample():
                running_ns, queued_ns, _ = map(int, os.pread(statistics, 64, 0).split())
                faults = resource.getrusage(resource.RUSAGE_THREAD).ru_majflt
                return running_ns / 1e9, queued_ns / 1e9, faults

            def tick(due_s, before):
                now = sample()
                if (late_s := time.monotonic() - due_s) >= TICK_S:
                    running_s, queued_s, faults = map(sub, now, before)
                    causes = {
                        "computing": running_s,
                        "waiting for a core": queued_s,
                        "page faults" if faults else "blocked": late_s - running_s - queued_s,
                    }
                    self.record(f"event loop: {max(causes, key=causes.get)}", due_s)
                loop.call_later(TICK_S, tick, time.monotonic() + TICK_S, now)

            tick(time.monotonic(), sample())
            return await start(node, *args, **kwargs)

        Node.start = start_ticking


if __name__ == "__main__":
    timeline = Timeline(Path(sys.argv.pop(1), str(os.getpid())))
    timeline.time_method(LogWriter, "append", lambda *_: "log sync")
    timeline.time_method(LogWriter, "_grow", lambda *_: "log growth")
    timeline.time_method(LmdbStore, "write", lambda *_: "checkpoint transaction")
    timeline.time_method(
        InboundRequestGate, "handle", lambda _, request, __: f"message: {type(request).__name__}"
    )
    timeline.time_collections()
    timeline.time_jobs()
    timeline.time_event_loop()
    main()
