"""Hosts in network namespaces of their own, on a switch that leads nowhere else. Needs root."""

import ctypes
import os
import subprocess
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

ROOT = Path(__file__).parents[2]


def run(*command, **options):
    """What a command prints. It must succeed."""
    done = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=900, check=False, **options
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def until(check, within_s=120):
    """The result of `check`, once it is true and no assertion fails in it."""
    until_s = time.monotonic() + within_s
    while True:
        try:
            result = check()
            assert result, f"not within {within_s} s"
            return result
        except AssertionError:
            if time.monotonic() > until_s:
                raise
        time.sleep(0.5)


@contextmanager
def network(addresses):
    """By address, the name of a namespace that has it."""
    switch = f"dynamo{os.getpid()}"
    names = {address: f"{switch}-{address.replace('.', '-')}" for address in addresses}
    with ExitStack() as stack:
        for name in (switch, *names.values()):
            run("ip", "netns", "add", name)
            stack.callback(run, "ip", "netns", "delete", name)
        _ip(switch, "link add switch up type bridge")
        for number, (address, name) in enumerate(names.items()):
            _ip(switch, f"link add p{number} up master switch type veth peer eth0 netns {name}")
            _ip(name, f"address add {address}/8 dev eth0", "link set eth0 up", "link set lo up")
        yield names


@contextmanager
def entered(namespace):
    """This thread makes its sockets in a namespace meanwhile."""
    setns = ctypes.CDLL(None).setns
    with (
        Path("/proc/thread-self/ns/net").open() as own,
        Path("/run/netns", namespace).open() as new,
    ):
        assert setns(new.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(own.fileno(), 0) == 0


def _ip(namespace, *commands):
    run("ip", "-n", namespace, "-batch", "-", input="\n".join(commands) + "\n")


@contextmanager
def writable_copy(root, directory):
    """A copy of a root file system whose changes are kept in memory until the block ends."""
    copy = directory / "root"
    layers = f"lowerdir={root},upperdir={directory}/changes,workdir={directory}/work"
    with _mounted("tmpfs", directory, "mode=700"):
        (directory / "changes").mkdir()
        (directory / "work").mkdir()
        # A running container sees what is mounted below a shared mount.
        with _mounted("overlay", copy, f"{layers},shared"):
            yield copy


@contextmanager
def _mounted(kind, directory, options):
    directory.mkdir()
    run("mount", "-t", kind, "-o", options, kind, directory)
    try:
        yield
    finally:
        run("umount", "--lazy", directory)
        directory.rmdir()


def control_group_trees():
    """The mount points of the hierarchies in which systemd tracks processes."""
    mounts = run("findmnt", "-nrt", "cgroup,cgroup2", "-o", "TARGET,FSTYPE").splitlines()
    return [line.split()[0] for line in mounts if line.endswith(("cgroup2", "/systemd cgroup"))]


@contextmanager
def container(namespace, root, *arguments, log):
    """The process `systemd-nspawn`, which gets SIGTERM at the end.

    It has control groups of its own. Else the services of two containers would share theirs.
    """
    name = f"{namespace}-{time.monotonic_ns()}"  # systemd wants the same in all trees
    groups = [Path(tree) / name for tree in control_group_trees()]
    enter = "".join(f"mkdir {group}; echo $$ > {group}/cgroup.procs; " for group in groups)
    command = (
        *("sh", "-ec", f'{enter}exec "$@"', "sh", "systemd-nspawn", "-D", root, "-M", namespace),
        *("--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no"),
        *(f"--network-namespace-path=/run/netns/{namespace}", *arguments),
    )
    environment = os.environ | {"SYSTEMD_NSPAWN_TMPFS_TMP": "0"}
    with log.open("ab") as file:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment
        )
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(120)
        finally:
            process.kill()
            # A group can be deleted only after its last process has exited.
            until(partial(_delete_control_groups, groups), within_s=30)


def _delete_control_groups(groups):
    for group in filter(Path.exists, groups):
        run("find", group, "-type", "d", "-delete")
    return True


def first_process(nspawn, name):
    """The id of process 1 of a container, once that has this name."""

    def found():
        assert nspawn.poll() is None, "the container has ended"
        children = Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text().split()
        return run("ps", "-o", "comm=", *children[-1:] or [1]) == f"{name}\n" and children[-1]

    return until(found)
