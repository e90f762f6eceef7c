"""A process writes and is killed. After the roll-back its files hold what it synced, no more."""

import json
import os
import random
import subprocess
import sys

import pytest

from chaos.clusters.real.power_cut import (
    build_preload_library,
    command_with_sync_tracking,
    roll_back_unsynced_writes,
)
from chaos.errors import PowerError

pytestmark = [pytest.mark.linux, pytest.mark.slow]  # LD_PRELOAD, and a C compiler

OLD = b"0123456789"

BEGIN = """
import ctypes, mmap, os, signal, sys, threading
libc = ctypes.CDLL(None, use_errno=True)
def die():
    os.kill(os.getpid(), signal.SIGKILL)
"""


class Machine:
    """A directory of files, and processes that write them until the power is cut."""

    def __init__(self, directory):
        self.data = directory / "data"
        self.copies = directory / "copies"
        self.data.mkdir()

    def live(self, life, *arguments):
        """One process; its last act is to kill itself."""
        ended = self.run(BEGIN + life + "\ndie()", *arguments)
        assert ended.returncode == -9, ended.stderr

    def run(self, life, *arguments):
        return subprocess.run(
            command_with_sync_tracking(
                (sys.executable, "-I", "-S", "-c", life, *arguments), self.data, self.copies
            ),
            cwd=self.data,
            capture_output=True,
            text=True,
            timeout=60,
        )

    def cut(self):
        return {
            str(path.relative_to(self.data))
            for path in roll_back_unsynced_writes(self.data, self.copies)
        }

    def __getitem__(self, name):
        return (self.data / name).read_bytes()

    def __setitem__(self, name, content):
        (self.data / name).write_bytes(content)


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


WAYS = {
    "write": ("os.write(f, b'NEW')", b"NEW3456789"),
    "write behind a seek": ("os.lseek(f, 4, 0); os.write(f, b'NEW')", b"0123NEW789"),
    "pwrite": ("os.pwrite(f, b'NEW', 2)", b"01NEW56789"),
    "writev": ("os.writev(f, [b'N', b'EW'])", b"NEW3456789"),
    "pwritev": ("libc.pwritev(f, parts, 1, c_long(2))", b"01NEW56789"),
    "pwritev2": ("os.pwritev(f, [b'N', b'EW'], 2)", b"01NEW56789"),
    "append": ("os.write(os.open('f', os.O_WRONLY | os.O_APPEND), b'NEW')", OLD + b"NEW"),
    "sendfile": ("os.sendfile(f, source, 0, 3)", b"NEW3456789"),
    "copy_file_range": ("os.copy_file_range(source, f, 3, 0, 2)", b"01NEW56789"),
    "write beyond the end": ("os.pwrite(f, b'NEW', 12)", OLD + b"\0\0NEW"),
    "ftruncate": ("os.ftruncate(f, 4)", b"0123"),
    "truncate": ("os.truncate('f', 4)", b"0123"),
    "shorter and longer again": ("os.ftruncate(f, 4); os.ftruncate(f, 6)", b"0123\0\0"),
    "replace the content": ("open('f', 'wb').write(b'NEW')", b"NEW"),
    "cut at the opening": ("os.open('f', os.O_RDWR | os.O_TRUNC); os.ftruncate(f, 3)", bytes(3)),
    "posix_fallocate": ("os.posix_fallocate(f, 0, 12)", OLD + b"\0\0"),
    "punch a hole": ("libc.fallocate(f, 3, c_long(2), c_long(3))", b"01\0\0\00056789"),
    "another descriptor": ("os.write(os.dup(f), b'NEW')", b"NEW3456789"),
    "another name": ("os.rename('f', 'g'); os.write(f, b'N'); os.rename('g', 'f')", b"N123456789"),
}

ALL_WAYS = """
import json
from ctypes import c_long
with open('source', 'wb') as file: file.write(b'NEW')
source = os.open('source', os.O_RDONLY)
new = ctypes.create_string_buffer(b'NEW')
parts = (ctypes.c_void_p * 2)(ctypes.addressof(new), 3)
ways, then = sys.argv[1:]
for name, way in json.loads(ways).items():
    os.chdir(name)
    f = os.open('f', os.O_RDWR)
    os.fsync(f)  # so that the way itself has to be seen
    exec(way)
    exec(then)
    os.chdir('..')
"""


def test_each_write_method_is_undone_unless_synced(machine):
    def files():
        return {way: machine[f"{way}/f"] for way in WAYS}

    old = dict.fromkeys(WAYS, OLD)
    new = {way: after for way, (_, after) in WAYS.items()}
    for way in WAYS:
        (machine.data / way).mkdir()
        machine[f"{way}/f"] = OLD
    ways = json.dumps({name: way for name, (way, _) in WAYS.items()})

    machine.live(ALL_WAYS, ways, "")
    assert files() == new, "a kill alone loses nothing"
    machine.cut()
    assert files() == old

    machine.live(ALL_WAYS, ways, "os.fsync(f); os.pwrite(f, b'UNSYNCED', 0)")
    machine.cut()
    assert files() == new
    assert machine.cut() == set(), "once more changes nothing"


SYNCS = {
    "fsync": "os.pwrite(f, b'NEW', 2); os.fsync(f)",
    "fdatasync": "os.pwrite(f, b'NEW', 2); os.fdatasync(f)",
    "sync": "os.pwrite(f, b'NEW', 2); os.sync()",
    "syncfs": "os.pwrite(f, b'NEW', 2); libc.syncfs(f)",
    "fsync of another descriptor": "os.pwrite(f, b'NEW', 2); os.fsync(os.open('f', os.O_RDONLY))",
    "O_SYNC": "os.pwrite(os.open('f', os.O_WRONLY | os.O_SYNC), b'NEW', 2)",
    "O_DSYNC": "os.pwrite(os.open('f', os.O_WRONLY | os.O_DSYNC), b'NEW', 2)",
    "RWF_DSYNC": "os.pwritev(f, [b'NEW'], 2, os.RWF_DSYNC)",
    "RWF_SYNC": "os.pwritev(f, [b'NEW'], 2, os.RWF_SYNC)",
}


@pytest.mark.parametrize("sync", SYNCS.values(), ids=SYNCS)
def test_each_sync_method_persists_data(machine, sync):
    machine["f"] = OLD
    machine.live("f = os.open('f', os.O_RDWR)\n" + sync)
    assert machine.cut() == set()
    assert machine["f"] == b"01NEW56789"


def test_sync_persists_writes_of_earlier_process(machine):
    machine["f"] = OLD
    machine.live("os.pwrite(os.open('f', os.O_WRONLY), b'A', 0)")
    machine.live("f = os.open('f', os.O_WRONLY); os.pwrite(f, b'B', 9); os.fsync(f)")
    assert machine.cut() == set()
    assert machine["f"] == b"A12345678B"

    machine.live("os.pwrite(os.open('f', os.O_WRONLY), b'C', 0)")
    machine.live("os.pwrite(os.open('f', os.O_WRONLY), b'D', 9)")
    assert machine.cut() == {"f"}
    assert machine["f"] == b"A12345678B"


def test_unsynced_new_file_is_empty(machine):
    machine.live("open('new', 'wb').write(b'NEW'); os.rename('new', 'newer')")
    assert machine.cut() == {"newer"}
    assert machine["newer"] == b""


def test_reused_inode_is_treated_as_new_file(machine):
    machine.live("f = open('f', 'wb', 0); f.write(b'DELETED'); os.fsync(f)")
    (machine.data / "f").unlink()
    machine["g"] = OLD  # on ext4 with the same inode number
    machine.live("open('g', 'ab').write(b'NEW')")
    assert machine.cut() == {"g"}
    assert machine["g"] == OLD


def test_writable_mmap_is_not_rolled_back(machine):
    machine["f"] = machine["g"] = OLD
    machine.live(
        "g = open('g', 'r+b', 0); g.write(b'NEW')\n"
        "f = open('f', 'r+b', 0); f.write(b'N')\n"
        "mmap.mmap(f.fileno(), 0)[9:] = b'W'; f.write(b'E')"
    )
    assert machine.cut() == {"g"}
    assert machine["f"] == b"NE2345678W"


def test_files_outside_data_directory_are_not_rolled_back(machine, tmp_path):
    machine["f"] = OLD
    machine.live("open('f', 'wb').write(b'NEW'); open('../data-of-others', 'wb').write(b'NEW')")
    machine.cut()
    assert (tmp_path / "data-of-others").read_bytes() == b"NEW"


def test_rollback_affects_only_given_node(machine):
    for node in ("n1", "n2"):
        (machine.data / node).mkdir()
        machine.live(f"open('{node}/f', 'wb').write(b'NEW')")
    assert roll_back_unsynced_writes(machine.data / "n1", machine.copies) == [
        machine.data / "n1" / "f"
    ]
    assert (machine["n1/f"], machine["n2/f"]) == (b"", b"NEW")


THREADS = """
shared = os.open('shared', os.O_WRONLY | os.O_CREAT)
def work(name):
    own = os.open(name, os.O_WRONLY | os.O_CREAT)
    for i in range(200):
        os.write(shared, b'%s %03d,' % (name.encode(), i))
        os.write(own, b'%03d,' % i)
        if i % 20 == 19:
            os.fsync(shared if i % 40 == 39 else own)
    os.write(own, b'UNSYNCED')
threads = [threading.Thread(target=work, args=[name]) for name in 'abcdefgh']
[thread.start() for thread in threads]
[thread.join() for thread in threads]
os.write(shared, b'UNSYNCED')
"""


def test_synced_writes_from_multiple_threads_survive(machine):
    machine.live(THREADS)
    assert machine.cut() == {"shared", *"abcdefgh"}
    assert sorted(machine["shared"].split(b",")) == [
        b"",
        *(b"%c %03d" % (name, i) for name in b"abcdefgh" for i in range(200)),
    ]
    for name in "abcdefgh":
        assert machine[name] == b"".join(b"%03d," % i for i in range(180))


def test_many_scattered_writes_are_synced(machine):
    machine.live(
        "f = os.open('f', os.O_WRONLY | os.O_CREAT)\n"
        "for i in range(5000): os.pwrite(f, b'NEW', i * 100)\n"
        "os.fsync(f)"
    )
    assert machine.cut() == set()
    assert machine["f"] == (b"NEW" + bytes(97)) * 4999 + b"NEW"


PLAY = """
import json
files = {}
def play(act, name, at, size, letter):
    if name not in files:
        files[name] = [os.open(name, os.O_RDWR | os.O_CREAT | how) for how in (0, os.O_DSYNC)]
    cached, durable = files[name]
    if act == 'write': os.pwrite(cached, letter.encode() * size, at)
    if act == 'write durably': os.pwrite(durable, letter.encode() * size, at)
    if act == 'cut': os.ftruncate(cached, at)
    if act == 'sync': os.fsync(cached)
for step in json.loads(sys.argv[1]): play(*step)
"""


class Model:
    """What the page cache and the disk hold of a file."""

    def __init__(self):
        self.cache = self.disk = b""

    def play(self, act, at, size, letter):
        content = letter.encode() * size
        if act == "write":
            self.cache = written(self.cache, at, content)
        elif act == "write durably":
            self.cache = written(self.cache, at, content)
            self.disk = written(self.disk, at, content)
        elif act == "cut":
            self.cache = self.cache[:at].ljust(at, b"\0")
        else:
            self.disk = self.cache


def written(content, at, new):
    return content[:at].ljust(at, b"\0") + new + content[at + len(new) :]


@pytest.mark.parametrize("seed", range(5))
def test_random_writes_and_syncs_match_disk_model(machine, seed):
    rng = random.Random(seed)
    files = {"a": Model(), "b": Model(), "c": Model()}
    for _ in range(4):
        steps = [
            (
                rng.choices(("write", "write durably", "cut", "sync"), (10, 3, 2, 1))[0],
                rng.choice("abc"),
                rng.randrange(100_000),
                rng.choice((1, 100, 4096, 70_000)),
                rng.choice("uvwxyz"),
            )
            for _ in range(rng.randrange(1, 80))
        ]
        for act, name, *how in steps:
            files[name].play(act, *how)
        machine.live(PLAY, json.dumps(steps))
        if rng.random() < 0.7:
            machine.cut()
            for model in files.values():
                model.cache = model.disk
        written_files = {name for name in files if (machine.data / name).exists()}
        assert {name: machine[name] for name in written_files} == {
            name: files[name].cache for name in written_files
        }


def test_rollback_rejects_missing_or_unrecognized_backup_directory(machine):
    machine["f"] = OLD
    with pytest.raises(PowerError):
        roll_back_unsynced_writes(machine.data, machine.copies)
    machine.live("open('f', 'wb').write(b'NEW')")
    (machine.copies / "notes.txt").touch()
    with pytest.raises(PowerError):
        machine.cut()
    assert machine["f"] == b"NEW"


def test_missing_preload_library_is_detected(machine):
    machine.copies.mkdir()
    machine["f"] = OLD
    with pytest.raises(PowerError):
        machine.cut()


def test_process_exits_if_original_data_cannot_be_backed_up(machine):
    ended = machine.run("import os; os.rmdir('../copies'); open('f', 'wb'); print('goes on')")
    assert ended.returncode == 1
    assert ended.stdout == ""


def test_missing_compiler_error_suggests_install(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(PowerError, match="apt install"):
        build_preload_library(tmp_path / "cache")


def test_build_rejects_path_with_space(tmp_path):
    with pytest.raises(PowerError):
        build_preload_library(tmp_path / "a b")


def test_library_build_is_cached(tmp_path, monkeypatch):
    built = build_preload_library(tmp_path / "cache")
    monkeypatch.setenv("PATH", "")
    assert build_preload_library(tmp_path / "cache") == built
    assert os.listdir(built.parent) == [built.name]
