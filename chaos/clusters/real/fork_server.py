"""A process that imports a node's code once, and forks a node for each request.

Imports take four fifths of a node's startup time. `multiprocessing` has such a server too, but only
one for the whole program, and its children import the program's main module.

A request is a line of JSON with the path of a log and the arguments of `dynamo`. The reply is a
line with the process id. When that node exits, another line gives its process id and exit status.
At the end of its input, the server kills all nodes.
"""

import gc
import json
import os
import signal
import sys
from contextlib import suppress
from importlib import import_module

from chaos.clusters.real.faulty_disk import run_node


def fork_nodes() -> list[str]:
    """Serve fork requests from stdin. Returns only in a forked child, with its arguments."""
    running = set[int]()
    # This pipe is the nodes' stdin. They stop at EOF, so they exit even if this process is killed.
    lifeline, kept = os.pipe()

    def reap(*_: object) -> None:
        with suppress(OSError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                running.discard(ended[0])
                os.write(1, f"{ended[0]} {os.waitstatus_to_exitcode(ended[1])}\n".encode())

    signal.signal(signal.SIGCHLD, reap)
    for line in sys.stdin.buffer:
        log_path, *arguments = json.loads(line)
        # Block SIGCHLD, so that a child's exit is never reported before its start.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        if pid := os.fork():
            running.add(pid)
            os.write(1, f"{pid}\n".encode())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        if not pid:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            log = os.open(log_path, os.O_WRONLY | os.O_APPEND)
            for source, target in ((lifeline, 0), (log, 1), (log, 2)):
                os.dup2(source, target)
            for descriptor in (lifeline, kept, log):
                os.close(descriptor)
            return list(arguments)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for pid in running:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    raise SystemExit(0)


if __name__ == "__main__":
    gc.disable()
    import_module("dynamo.cli")
    import_module("dynamo.serve")
    with suppress(ImportError):
        import_module("uvloop")
    gc.freeze()
    run_node(fork_nodes())
