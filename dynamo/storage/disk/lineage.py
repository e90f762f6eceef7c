"""Stores a data directory's lineage: the startup history that distinguishes it from its clones."""

import asyncio
import json
import logging
import threading
from pathlib import Path
from typing import Final, Protocol

from dynamo.core.cluster.lineage import ID_BYTES, OF_FORMAT_2, Lineage, LineagePoint
from dynamo.core.ids import NodeId
from dynamo.errors import StartupError, StorageError
from dynamo.storage.disk.files import write_durably

log = logging.getLogger(__name__)

LINEAGE_FILE: Final = "lineage.json"


class LineageStore(Protocol):
    """Stores a data directory's lineage: its history of starts, which reveals clones."""

    def read(self) -> Lineage | None:
        """The history of starts that was written last; None if there is none.

        Raises:
            StartupError: it cannot be read.
        """

    def write(self, lineage: Lineage) -> None:
        """Store a history of starts; it is durable when this returns.

        Raises:
            StorageError: it could not be written.
        """

    async def write_async(self, lineage: Lineage) -> None:
        """Like `write`, but does not block the event loop. It never overwrites a later `write`."""


def record_process_start(store: LineageStore, drawn: bytes) -> Lineage:
    """Add this process start to the directory's history, before other nodes hear of it.

    Returns the history to use. `drawn` is `START_BYTES` random bytes. If the disk is full, the node
    reuses the id of its previous start: other nodes would take the directory for a clone if they
    remembered a start that it lacks. A directory that was already found stale or cloned
    (`shut_out`) stays as it is.

    Raises:
        StartupError: the history cannot be read, or the directory's first start cannot be written.
    """
    before = store.read() or Lineage(directory=drawn[ID_BYTES:])
    if before.shut_out:
        return before
    now = before.with_new_process_start(drawn)
    try:
        store.write(now)
    except StorageError as error:
        if not before.starts:
            raise StartupError(str(error)) from error
        log.warning("failed to record the process start", extra={"reason": str(error)})
        return before
    return now


def detached_lineage(lineage: Lineage | None, drawn: bytes) -> Lineage:
    """The history of starts for a cloned directory that begins a separate cluster.

    `drawn` is `ID_BYTES` random bytes.
    """
    return (lineage or OF_FORMAT_2).after_detach(drawn)


class MemoryLineageStore:
    """A `LineageStore` in memory, for simulated disks."""

    def __init__(self, lineage: Lineage | None = None) -> None:
        self._lineage = lineage

    def copy(self) -> "MemoryLineageStore":
        """An independent copy."""
        return MemoryLineageStore(self._lineage)

    def read(self) -> Lineage | None:
        return self._lineage

    def write(self, lineage: Lineage) -> None:
        self._lineage = lineage

    async def write_async(self, lineage: Lineage) -> None:
        self.write(lineage)


class LineageFile:
    """A `LineageStore` that keeps a data directory's history of starts in `lineage.json`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / LINEAGE_FILE
        self._newest = OF_FORMAT_2
        self._write_lock = threading.Lock()

    def read(self) -> Lineage | None:
        try:
            return _decode_lineage(self._path.read_bytes())
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StartupError(f"cannot read {self._path}: {error.strerror}") from error
        except (ValueError, TypeError, LookupError, AttributeError) as error:
            raise StartupError(
                f"{self._path} is damaged; delete the file to start the node without it"
            ) from error

    def write(self, lineage: Lineage) -> None:
        self._newest = lineage
        self._write_newest()

    async def write_async(self, lineage: Lineage) -> None:
        self._newest = lineage
        written = asyncio.get_running_loop().run_in_executor(None, self._write_newest)
        try:
            await asyncio.shield(written)
        except asyncio.CancelledError:
            # Wait for the write. If it came after the directory is unlocked, it could overwrite the
            # start that the next process has recorded.
            await asyncio.gather(written, return_exceptions=True)
            raise

    def _write_newest(self) -> None:
        try:
            with self._write_lock:
                write_durably(self._path, encode_lineage(self._newest))
        except OSError as error:
            raise StorageError(f"cannot write {self._path}: {error.strerror}") from error


def encode_lineage(lineage: Lineage) -> bytes:
    """The content of `lineage.json`, a data directory's history of starts."""
    fields = {
        "directory": lineage.directory.hex(),
        "originals": [original.hex() for original in lineage.originals],
        "starts": [start.hex() for start in lineage.starts],
        "knows_originals": lineage.knows_originals,
        "ticks": {start.hex(): ticks for start, ticks in lineage.ticks.items()},
        "seen": {node: [start.hex(), ticks] for node, (start, ticks) in lineage.seen.items()},
        "shut_out": lineage.shut_out,
    }
    return json.dumps(fields).encode() + b"\n"


def _decode_lineage(content: bytes) -> Lineage:
    # The oldest data directories lack these fields.
    fields = {"ticks": {}, "seen": {}, "shut_out": ""} | json.loads(content)
    return Lineage(
        directory=bytes.fromhex(fields["directory"]),
        originals=tuple(map(bytes.fromhex, fields["originals"])),
        starts=tuple(map(bytes.fromhex, fields["starts"])),
        knows_originals=bool(fields["knows_originals"]),
        ticks={bytes.fromhex(start): int(ticks) for start, ticks in fields["ticks"].items()},
        seen={
            NodeId(node): LineagePoint(bytes.fromhex(start), int(ticks))
            for node, (start, ticks) in fields["seen"].items()
        },
        shut_out=str(fields["shut_out"]),
    )
