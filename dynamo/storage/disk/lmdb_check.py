"""Checks that the file of an LMDB store is intact, before LMDB maps it.

LMDB needs no check after a crash. But a missing or unreadable page kills the process. And if the
pages date from different moments, as when `cp` copies a store in use, LMDB may crash, hide data or
overwrite it. So a store that may be damaged is first read in full, which takes a second for every
20 to 100 MB. That is done in three cases:

* The file has fewer pages than its header says. This may be right: the last pages may never have
  been used.
* The file was copied while a process had it open. A process that opens a store writes the time into
  a file beside it, `in-use`, and removes that file when it closes the store. The file system keeps
  the time of the file's last change (ctime), which no tool can set. In a copy, ctime is later than
  the time in the file. After a crash both are the same.
* A process exited because it could not read the store. It has written that into `in-use`.

`in-use` is never flushed, so a power cut may leave it empty. An empty file causes no check.
"""

import faulthandler
import logging
import multiprocessing
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import lmdb
from lmdb.verify import VerifyError, verify

from dynamo.errors import StartupError
from dynamo.storage.disk.files import NO_SPACE_CODES
from dynamo.storage.tables import Table
from dynamo.system.degradation import warn_once

log = logging.getLogger(__name__)

DATA_FILE: Final = "data.mdb"
"""The LMDB file, which holds the whole store except its log. LMDB's lock file can be recreated."""

REMEDY: Final = (
    "start the node with an empty data directory to rebuild it from the other nodes, or with a copy"
    " made by `dynamo backup`"
)

REMEDY_IN_MANUAL: Final = "to rebuild the node, see docs/operate/disks.md#a-damaged-store"
"""The remedy for commands that do not start the node, which may still be running."""

DAMAGE_ERRORS: Final = (
    lmdb.CorruptedError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageNotFoundError,
)
"""LMDB's errors for a damaged file. A file of another LMDB version may be intact."""

TABLES_MAX: Final = len(Table) + 2
"""The number of LMDB tables: each `Table`, the checkpoint position, and the old hints table."""

_IN_USE: Final = "in-use"
_UNREADABLE: Final = b"unreadable\n"
_MARKED_S_MAX: Final = 1.0  # the most time between reading the clock and writing `_IN_USE`
_CHUNK_BYTES: Final = 2**20

_SPARE: Final = re.compile(r"overflow page \d+ header mp_pages (\d+) != OVPAGES\(\d+\)=(\d+)")
_UNCOUNTED: Final = re.compile(r"walked (\d+) overflow pages, record says (\d+)")
_UNUSED: Final = re.compile(r"(\d+) page\(s\) are neither reachable nor in the freeDB")


def mark_in_use(store: Path) -> None:
    """Record that this process is opening the store."""
    marker = store / _IN_USE
    try:
        marker.write_text(f"{time.time()}\n", "ascii")
    except OSError as error:
        mark_unused(store)
        if error.errno not in NO_SPACE_CODES:  # the node reports a full disk itself
            warn_once(
                "cannot mark the store as in use, so repeated crashes will not trigger its check",
                error,
                f"check the disk and the permissions of {store}",
            )


def mark_unreadable(store: Path) -> None:
    """Record that this process is exiting because it cannot read the store."""
    marker = store / _IN_USE
    # Overwrite the marker in place, as the disk may have no free block for a new file.
    with suppress(OSError), marker.open("r+b" if marker.exists() else "wb") as file:
        file.write(_UNREADABLE)
        file.truncate()


def mark_unused(store: Path) -> None:
    """Record that this process has closed the store."""
    with suppress(OSError):
        (store / _IN_USE).unlink()


def require_intact(store: Path) -> None:
    """Verify the whole store if it may be damaged. No process may have it open.

    Raises:
        StartupError: it is damaged.
    """
    suspicion = reason_to_suspect_damage(store)
    if suspicion is None:
        return
    data = store / DATA_FILE
    log.warning(
        "verifying the entire store before use",
        extra={"why": suspicion, "file": data, "bytes": data.stat().st_size},
    )
    damage = find_damage(data)
    if damage is None and _is_short(store) and _is_cut_off(store):
        damage = "the file is truncated in the middle of a value"
    if damage is not None:
        raise StartupError(f"{data} is damaged: {damage} ({suspicion}); {REMEDY}")
    mark_unused(store)


def describe_damage(store: Path, error: lmdb.Error, remedy: str = REMEDY) -> str:
    """The message for one of the `DAMAGE_ERRORS`."""
    reason = str(error).removeprefix(f"{store}: ")
    return f"{store / DATA_FILE} is damaged: {reason}; {remedy}"


def reason_to_suspect_damage(store: Path) -> str | None:
    """Why the store may be damaged; None if there is no reason."""
    if not (store / DATA_FILE).exists():
        return None
    marker = store / _IN_USE
    try:
        marker_bytes = marker.read_bytes()
        if marker_bytes == _UNREADABLE:
            return "a node previously stopped because it could not read the file"
        marked_s = float(marker_bytes)
    except (FileNotFoundError, ValueError):
        return "the file is shorter than expected" if _is_short(store) else None
    is_original = abs(marker.stat().st_ctime - marked_s) < _MARKED_S_MAX
    return None if is_original else "the file was copied while a node was using it"


def _is_short(store: Path) -> bool:
    try:
        with open_without_lock(store) as env:
            pages = env.info()["last_pgno"] + 1
            return (store / DATA_FILE).stat().st_size < pages * env.stat()["psize"]
    except lmdb.Error:  # whoever opens the store next reports it
        return False


def open_without_lock(store: Path) -> lmdb.Environment:
    """Open a store read-only and without locking. No process may write it meanwhile."""
    return lmdb.open(
        str(store), map_size=0, max_dbs=TABLES_MAX, readonly=True, create=False, lock=False
    )


def find_damage(data: Path) -> str | None:
    """Verify an LMDB data file, and describe the first damage found; None if it is intact."""
    offset = 0
    try:
        with data.open("rb", buffering=0) as file:
            while chunk := file.read(_CHUNK_BYTES):
                offset += len(chunk)
        problems: list[str] = verify(str(data))  # type: ignore[no-untyped-call]
    except OSError as error:
        return f"read failed at offset {offset} ({error.strerror})"
    except VerifyError as error:
        return str(error)
    return next(iter(_without_spare_pages(problems)), None)


def _without_spare_pages(problems: list[str]) -> list[str]:
    """The problems that `verify` reports, without its false alarms about spare pages.

    If a transaction replaces a long value that it has just written by a shorter one, LMDB keeps all
    pages of the long one. `verify` takes the spare pages for damage, and says so in three ways.
    """
    told = "\n".join(problems)
    spares = [int(has) - int(needs) for has, needs in _SPARE.findall(told)]
    uncounted = sum(int(says) - int(walked) for walked, says in _UNCOUNTED.findall(told))
    unused = sum(map(int, _UNUSED.findall(told)))
    if min(spares, default=0) < 0 or not sum(spares) == uncounted == unused:
        return problems
    return [p for p in problems if not any(k.search(p) for k in (_SPARE, _UNCOUNTED, _UNUSED))]


def _is_cut_off(store: Path) -> bool:
    """Whether a value ends beyond the end of the file; `verify` checks only where values begin.

    Reading such a value kills the process, so a child process reads all values. It is forked, which
    is safe because the other threads only write output, and the child writes none. `spawn` would
    leave a process behind.
    """
    reader = multiprocessing.get_context("fork").Process(target=_read_values, args=(store,))
    reader.start()
    reader.join()
    return reader.exitcode != 0


def _read_values(store: Path) -> None:
    faulthandler.disable()  # a crash is an expected result here, so print no traceback
    with open_without_lock(store) as env, env.begin() as transaction:
        for name in transaction.cursor().iternext(values=False):
            table = env.open_db(name, transaction, create=False)
            for _ in transaction.cursor(table):
                pass
