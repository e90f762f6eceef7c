"""Makes the product see macOS or Windows, so that its fallbacks can be tested on Linux.

    PYTHONPATH=tests/support/imitations/macos pytest tests/applications

When a product module imports one of the standard modules below, it gets a view that lacks what the
other system lacks. Libraries and tests keep the real modules, and the kernel is still Linux.
"""

import builtins
import ctypes
import errno
import os
import struct
import sys
from contextlib import suppress
from pathlib import Path

_PRODUCT = ("dynamo", "chaos", "pytest_dynamo_kv")

_LINUX_ONLY = {
    "os": "waitid fdatasync posix_fadvise posix_fallocate pipe2 pidfd_open O_DIRECT",
    "fcntl": "F_SETSIG",
    "resource": "prlimit RUSAGE_THREAD",
    "select": "epoll POLLRDHUP",
    "socket": "AF_NETLINK TCP_KEEPIDLE TCP_INFO TCP_QUICKACK TCP_USER_TIMEOUT",
}
_UNIX_ONLY = {
    "os": "fork register_at_fork geteuid getuid killpg sysconf statvfs getloadavg fchmod"
    " pread pwrite pwritev O_NOFOLLOW O_DIRECTORY O_CLOEXEC",
    "select": "poll",
    "selectors": "PollSelector EpollSelector",
    "signal": "SIGHUP SIGKILL SIGQUIT SIGCHLD SIGSTOP SIGCONT SIGUSR1 SIGUSR2 pthread_sigmask",
    "socket": "AF_UNIX",
    "time": "clock_gettime",
}
_UNIX_MODULES = ("fcntl", "posix", "pwd", "resource", "termios", "uvloop")


def imitated_environment(system):
    """The variables for a process that sees "macos" or "windows". A real Mac is left as it is."""
    if (system, sys.platform) == ("macos", "darwin"):
        return dict(os.environ)
    here = Path(__file__).parent
    return {**os.environ, "PYTHONPATH": f"{here / system}{os.pathsep}{here.parents[2]}"}


def imitate_macos():
    views = {name: _View(name, hidden.split()) for name, hidden in _LINUX_ONLY.items()}
    views["sys"] = _View("sys", platform="darwin")
    views["ctypes"] = _View("ctypes", CDLL=MacosLibc)
    _show_to_product(views)
    sys.addaudithook(_reject_linux_addresses)


def imitate_windows():
    views = {
        name: _View(name, f"{_LINUX_ONLY.get(name, '')} {hidden}".split())
        for name, hidden in _UNIX_ONLY.items()
    }
    _show_to_product(views | {"sys": _View("sys", platform="win32")} | dict.fromkeys(_UNIX_MODULES))


class _View:
    """A module with some attributes hidden or replaced."""

    def __init__(self, name, hidden=(), **replaced):
        vars(self).update(replaced, _module=__import__(name), _hidden=hidden)

    def __getattr__(self, name):
        if name in self._hidden:
            raise AttributeError(f"{self._module.__name__}.{name} does not exist on this system")
        return getattr(self._module, name)

    def __setattr__(self, name, value):
        setattr(self._module, name, value)


def _is_product(module_globals):
    spec = (module_globals or {}).get("__spec__")
    return spec is not None and spec.name.partition(".")[0] in _PRODUCT


def _show_to_product(views):
    """`views` maps a module's name to its replacement, or to None if it does not exist."""
    real_import = builtins.__import__

    def import_view(name, globals=None, locals=None, fromlist=(), level=0):
        if name not in views or not _is_product(globals):
            return real_import(name, globals, locals, fromlist, level)
        if views[name] is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return views[name]

    builtins.__import__ = import_view


def _reject_linux_addresses(event, arguments):
    """An audit hook: macOS has no /proc, no abstract sockets, and only one loopback address."""
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith("/proc/") and _is_called_by_product():
            raise FileNotFoundError(errno.ENOENT, "macOS has no /proc", arguments[0])
    elif event == "socket.bind":
        address = arguments[1][0] if isinstance(arguments[1], tuple) else os.fsdecode(arguments[1])
        if address.startswith(("\0", "127.")) and address != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, f"macOS has no address {address!r}")


def _is_called_by_product():
    frame = sys._getframe(2)
    while frame and frame.f_globals.get("__name__") in ("pathlib", "pathlib._local", "os"):
        frame = frame.f_back
    return frame is not None and _is_product(frame.f_globals)


class MacosLibc:
    """The C library without Linux's extensions, and with libproc implemented on top of /proc."""

    _TASK_INFO = struct.Struct("=6Q12i")  # struct proc_taskinfo
    _CONTEXT_SWITCHES, _THREADS, _RUNNING = 14, 15, 16

    def __init__(self, *arguments, **options):
        self._library = ctypes.CDLL(*arguments, **options)

    def __getattr__(self, name):
        if name in ("prctl", "fallocate"):
            raise AttributeError(f"symbol not found: {name}")
        return getattr(self._library, name)

    def proc_listchildpids(self, pid, buffer, size_bytes):
        children = b" ".join(_read_thread_files(pid, "children")).split()
        buffer[: len(children)] = [*map(int, children)]
        return len(children)

    def proc_pidinfo(self, pid, flavor, argument, buffer, size_bytes):
        assert (flavor, size_bytes) == (4, self._TASK_INFO.size)
        states = [stat.rpartition(b") ")[2][:1] for stat in _read_thread_files(pid, "stat")]
        if not states:
            return 0
        fields = [7] * 18  # a field that is read by mistake is neither zero nor changing
        schedstats = _read_thread_files(pid, "schedstat")
        fields[self._CONTEXT_SWITCHES] = sum(int(line.split()[2]) for line in schedstats)
        fields[self._THREADS] = len(states)
        fields[self._RUNNING] = states.count(b"R")
        self._TASK_INFO.pack_into(buffer, 0, *fields)
        return size_bytes


def _read_thread_files(pid, name):
    contents = []
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError), open(f"/proc/{pid}/task/{thread}/{name}", "rb") as file:
                contents.append(file.read())
    return contents
