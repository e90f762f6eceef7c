"""The systemd unit permits every system call that a node uses.

A forbidden call fails with EPERM, which an optional feature may suppress. These tests read the
source code instead of running it, so they also cover rare paths, and give the same result on every
system. A function that they do not know counts as a system call of that name. So using a new one
fails until the unit permits it, or `CALLS_OF_FUNCTION` says which calls it makes.
"""

import ast
import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
GROUPS = tomllib.loads(Path(__file__).with_name("system_call_groups.toml").read_text())

NOT_IN_NODES = (
    "features/dumps/commands/",
    "features/regions/commands/",
    "features/watches/commands/",
    "bench/",
    "client/",
    "commands/",
    "terminal/",
    "storage/disk/lmdb_compact.py",
)
SYSTEM_MODULES = {"fcntl", "mmap", "os", "resource", "select", "shutil", "signal"}
LIBRARY_LOADERS = {"CDLL", "PyDLL", "LoadLibrary"}

CALLS_OF_FUNCTION = {
    "_exit": "exit_group",
    "copy": "openat sendfile chmod",
    "cpu_count": "sched_getaffinity",
    "devnull": "",
    "disk_usage": "statfs",
    "environ": "",
    "fsdecode": "",
    "fsencode": "",
    "fstatvfs": "fstatfs",
    "getloadavg": "sysinfo",
    "getsignal": "",
    "isatty": "ioctl",
    "listdir": "getdents64",
    "lockf": "fcntl",
    "malloc_trim": "brk madvise",
    "mallopt": "",
    "name": "",
    "path": "newfstatat readlink",
    "posix_fadvise": "fadvise64",
    "pread": "pread64",
    "preadv": "preadv2",
    "pwrite": "pwrite64",
    "pwritev": "pwritev2",
    "replace": "rename",
    "rmtree": "unlinkat rmdir",
    "siginterrupt": "rt_sigaction",
    "signal": "rt_sigaction",
    "statvfs": "statfs",
    "strerror": "",
    "sysconf": "sysinfo",
    "urandom": "getrandom",
    "walk": "getdents64",
}
"""The system calls of each Python or C function that is not simply the call of the same name."""

TRACED_CALLS = """
accept4 access arch_prctl bind brk clock_gettime clone3 close close_range connect dup2 epoll_create1
epoll_ctl epoll_pwait epoll_wait eventfd2 execve fallocate fcntl fdatasync flock fstatfs fsync
ftruncate futex getcwd getdents64 getpeername getpid getrandom getrusage getsockname getsockopt
gettid io_uring_enter io_uring_setup ioctl kill listen lseek madvise mincore mkdir mmap mprotect
mremap munmap newfstatat openat pipe2 poll prctl pread64 preadv2 prlimit64 pwrite64 pwritev2 read
readlink recvfrom rename rmdir rseq rt_sigaction rt_sigprocmask rt_sigreturn sched_getaffinity
sendto set_robust_list set_tid_address setsid setsockopt sigaltstack socket socketpair statfs statx
sysinfo uname unlink utimensat vfork wait4 write writev
"""
"""What `strace -f -c dynamo serve --processes 3` showed with TLS, Lua, a backup and a crash.

This covers the interpreter and its libraries. Record it again after adding a native dependency.
"""


def forbidden_calls(unit: str, calls: set[str]) -> set[str]:
    """Those of `calls` that the unit's allow list does not permit (`man systemd.exec`)."""
    lines = re.findall(r"(?m)^SystemCallFilter=(.*)", unit)
    assert not lines[0].startswith("~"), "the filter must be an allow list"
    permitted = set(GROUPS["@default"].split())
    for line in lines:
        listed = set()
        for name in line.removeprefix("~").split():
            listed.update(GROUPS[name].split() if name.startswith("@") else [name])
        permitted = permitted - listed if line.startswith("~") else permitted | listed
    return calls - permitted


def loads_library(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).split(".")[-1] in LIBRARY_LOADERS


def system_functions(source: str) -> set[str]:
    """The functions that a module takes from `SYSTEM_MODULES`, or from a C library."""
    found = set()
    loads = 0
    lookups = 0
    for node in ast.walk(ast.parse(source)):
        if loads_library(node):
            loads += 1
        match node:
            case ast.ImportFrom(module=module, names=names) if module in SYSTEM_MODULES:
                found.update(alias.name for alias in names)
            case (
                ast.Attribute(value=owner, attr=name)
                | ast.Call(func=ast.Name(id="getattr"), args=[owner, ast.Constant(name), *_])
                | ast.Tuple(elts=[ast.Constant(name), owner])
            ):
                if loads_library(owner):
                    lookups += 1
                    found.add(name)
                elif isinstance(owner, ast.Name) and owner.id in SYSTEM_MODULES:
                    found.add(name)
    assert loads == lookups, "name each C function where its library is loaded: CDLL(None).name"
    return {name for name in found if name.islower()}


def calls_in_source() -> set[str]:
    package = ROOT / "dynamo"
    mentions_module = re.compile(rf"(import|from) ({'|'.join(SYSTEM_MODULES)}|ctypes)\b")
    calls = set()
    for file in package.rglob("*.py"):
        source = file.read_text("utf-8")
        is_in_node = not file.relative_to(package).as_posix().startswith(NOT_IN_NODES)
        if is_in_node and mentions_module.search(source):
            for function in system_functions(source):
                calls.update(CALLS_OF_FUNCTION.get(function, function).split())
    return calls


def test_unit_permits_every_system_call_of_a_node():
    unit = (ROOT / "config/dynamo.service").read_text()
    in_source = calls_in_source()
    assert {"mincore", "fallocate", "prctl", "fsync"} <= in_source
    assert forbidden_calls(unit, in_source | set(TRACED_CALLS.split())) == set()


def test_later_deny_list_removes_calls_from_allow_list():
    unit = "SystemCallFilter=@system-service\nSystemCallFilter=~@privileged\n"
    assert forbidden_calls(unit, {"read", "mincore", "chown"}) == {"mincore", "chown"}


@pytest.mark.parametrize(
    "source",
    [
        "os.chroot(path)",
        "from os import chroot",
        "getattr(os, 'chroot', None)",
        "ctypes.CDLL(None).chroot(path)",
        "getattr(ctypes.CDLL(None), 'chroot', None)",
        "prototype(('chroot', ctypes.CDLL(None)))",
    ],
)
def test_function_is_found_in_source(source):
    assert system_functions(source) == {"chroot"}


def test_library_whose_functions_cannot_be_found_is_rejected():
    with pytest.raises(AssertionError, match="name each C function"):
        system_functions("libc = ctypes.CDLL(None)")
