"""The directory of a local cluster: its files, and the lock that protects it.

    data_dir/dynamo-up.json   marks the directory, and is locked while it is in use
    data_dir/n1/node.toml     the node's settings, written at every start
    data_dir/n1/log           its standard output and error; log.old is from the previous run
    data_dir/n1/data/         its data
    data_dir/dynamo-up.toml   the settings shared by all nodes, as last given
    data_dir/members.json     exists once nodes were added or removed; see `_ClusterHistory`
    data_dir/certs/           only in a secure cluster, as is admin.login; see `security.py`

The node processes inherit the locked file. The lock is released when all of them have ended, in any
way, so it cannot be stale like a process id in a file.
"""

import fcntl
import json
import os
import re
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from dynamo.core.ids import NodeId
from dynamo.errors import StartupError
from dynamo.files.private_files import DIRECTORY_MODE
from dynamo.local.discovery import HISTORY, MARKER
from dynamo.settings.toml_files import Settings, replace_file

SHARED: Final = "dynamo-up.toml"

CERTS: Final = "certs"

ADMIN_LOGIN: Final = "admin.login"

DATA: Final = "data"
"""The data directory inside the directory of a node."""

NODES_DEFAULT: Final = 5


_NAME: Final = r"n[1-9][0-9]{0,3}"


class _ClusterHistory(msgspec.Struct, frozen=True):
    """What must be remembered about a cluster, since its nodes' directories do not show it.

    Attributes:
        founders: the number of nodes at the first start, from which the default `n_val` follows.
        removed: the nodes that have left or were removed. Their names are never used again.
    """

    founders: Annotated[int, msgspec.Meta(ge=1)]
    removed: frozenset[Annotated[str, msgspec.Meta(pattern=rf"\A{_NAME}\Z")]] = frozenset()


def node_number_of(node_id: str) -> int:
    """The number in a node id: 3 for `n3`."""
    return int(node_id[1:])


def remove_secrets(path: Path) -> None:
    """Delete the certificates and the login of a secure cluster; raises `OSError`."""
    shutil.rmtree(path / CERTS, ignore_errors=True)
    (path / ADMIN_LOGIN).unlink(missing_ok=True)


class ClusterDirectory:
    """The directory of a local cluster, locked by this process.

    Attributes:
        path: the absolute path.
        lock_fd: the locked file, to be inherited by every node process.
        is_new: no node has stored anything yet.
        node_ids: the nodes of the cluster in order, with gaps where nodes were removed.
    """

    def __init__(self, path: Path, *, nodes: int | None, fresh: bool) -> None:
        """Create the directory if necessary, and lock it.

        Args:
            path: the directory of a local cluster, an empty one, or a new one in an existing
                directory.
            nodes: the number of nodes to run; None for as many as there are, 5 if there are none.
            fresh: delete the data of an earlier cluster.

        Raises:
            StartupError: the directory is in use, contains other files, is not writable, or has the
                data of more nodes.
        """
        self.path = path.absolute()
        with _as_startup_error(self.path):
            self._make_directory()
            self.lock_fd = self._lock()
        try:
            with _as_startup_error(self.path):
                if fresh:
                    self._delete_data()
                self.is_new = not any((at / DATA).exists() for _, at in self._node_directories())
                self._history, self.node_ids = self._begin(nodes) if self.is_new else self._read()
                self._resize(nodes or self.node_count)
                self._write_marker()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Release the lock. It stays in force while processes that inherited it run."""
        os.close(self.lock_fd)

    @property
    def node_count(self) -> int:
        """The number of nodes in the cluster."""
        return len(self.node_ids)

    @property
    def founder_count(self) -> int:
        """The number of nodes at the first start."""
        return self._history.founders

    def next_node_ids(self, count: int) -> list[NodeId]:
        """The ids for the next new nodes."""
        highest = max(map(node_number_of, [*self.node_ids, *self._history.removed]))
        return _ids(highest + count)[highest:]

    def add(self, node_ids: Iterable[NodeId]) -> None:
        """Add nodes to `node_ids`. A later start finds them only if `node_directory` was called.

        Raises:
            StartupError: the directory is not writable.
        """
        self._save(self._history)
        self.node_ids += node_ids

    def record_removed_nodes(self, node_ids: Iterable[str]) -> None:
        """Record these nodes as removed, so that they are never started again. Their files stay.

        Raises:
            StartupError: the directory is not writable.
        """
        if removed := set(node_ids).intersection(self.node_ids):
            self._save(_ClusterHistory(self.founder_count, self._history.removed | removed))
            self.node_ids = [node for node in self.node_ids if node not in removed]

    @property
    def shared_path(self) -> Path:
        """The file with the settings shared by all nodes; it may not exist."""
        return self.path / SHARED

    def fill_omitted_settings(self, shared: Settings) -> Settings:
        """Take the cluster's name and partition count from its data, if the settings omit them."""
        stored = next(self._read_stored_settings(), {})
        adopted = {
            name: value
            for name, value in stored.items()
            if name in shared.omitted and isinstance(value, type(getattr(shared.cluster, name)))
        }
        return replace(shared, cluster=replace(shared.cluster, **adopted))

    def _read_stored_settings(self) -> Iterator[dict[str, Any]]:
        """For each node with data, the settings that were fixed when the data was created."""
        settings_by_field = {"cluster": "name", "partitions": "partitions"}
        for _, directory in sorted(self._node_directories()):
            try:
                stored = json.loads((directory / DATA / "format.json").read_bytes())
            except (OSError, ValueError):
                continue  # no data yet, or damaged: the node itself reports that better
            if isinstance(stored, dict):
                yield {
                    name: stored[key] for key, name in settings_by_field.items() if key in stored
                }

    def require_same_cluster(self, cluster: str, partitions: int) -> None:
        """Check that existing data is of a cluster with this name and number of partitions.

        Raises:
            StartupError: it is of another cluster.
        """
        for stored in self._read_stored_settings():
            for setting, ours in (("name", cluster), ("partitions", partitions)):
                theirs = stored.get(setting, ours)
                if theirs != ours:
                    raise StartupError(
                        f"{self.path} contains a cluster with {setting} = {json.dumps(theirs)},"
                        f" but the settings specify {json.dumps(ours)}; set {setting} ="
                        f" {json.dumps(theirs)} under [cluster] in the --config file, use a"
                        " different --data-dir, or delete the data with --fresh"
                    )

    def require_node_not_running(self, node_id: NodeId) -> None:
        """Check that the node does not run already, started by a user.

        Raises:
            StartupError: it runs.
        """
        try:
            fd = os.open(self.path / node_id / DATA / "lock", os.O_RDONLY)
        except OSError:
            return
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(fd, 32, 0).decode("ascii", "replace").strip()
            raise StartupError(
                f"{node_id} in {self.path} is already running as process {holder}, which was"
                f" started manually; stop it first (kill {holder})"
            ) from None
        finally:
            os.close(fd)

    def node_directory(self, node_id: NodeId) -> Path:
        """The directory of a node, created if necessary.

        Raises:
            StartupError: it cannot be created.
        """
        directory = self.path / node_id
        with _as_startup_error(directory):
            directory.mkdir(DIRECTORY_MODE, exist_ok=True)
        return directory

    def _make_directory(self) -> None:
        self.path.mkdir(DIRECTORY_MODE, exist_ok=True)
        names = os.listdir(self.path)
        if names and MARKER not in names:
            raise StartupError(
                f"{self.path} is not empty and does not contain a local cluster; choose an empty"
                " or new directory"
            )

    def _lock(self) -> int:
        fd = os.open(self.path / MARKER, os.O_RDWR | os.O_CREAT, 0o644)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(fd)
            raise StartupError(
                f"{self.path} is in use by{self._lock_holder()} or by nodes that it left running"
                f" (see: pgrep -af {self.path})"
            ) from None
        return fd

    def _lock_holder(self) -> str:
        try:
            return f" process {int(json.loads((self.path / MARKER).read_bytes())['process'])}"
        except (ValueError, KeyError, TypeError, OSError):
            return " another process"

    def _write_marker(self) -> None:
        """Write the process id and the number of nodes, for error messages and users."""
        text = json.dumps({"process": os.getpid(), "nodes": self.node_count}) + "\n"
        # Overwrites before it truncates, so that it also works on a full disk.
        os.ftruncate(self.lock_fd, os.pwrite(self.lock_fd, text.encode(), 0))

    def _node_directories(self) -> Iterator[tuple[int, Path]]:
        for entry in self.path.iterdir():
            if re.fullmatch(_NAME, entry.name):
                yield node_number_of(entry.name), entry

    def _delete_data(self) -> None:
        for _, directory in list(self._node_directories()):
            shutil.rmtree(directory)
        self.shared_path.unlink(missing_ok=True)
        remove_secrets(self.path)

    def _highest_number(self) -> int:
        return max((number for number, _ in self._node_directories()), default=0)

    def _begin(self, nodes: int | None) -> tuple[_ClusterHistory, list[NodeId]]:
        count = nodes or self._highest_number() or NODES_DEFAULT
        for number, directory in list(self._node_directories()):
            if number > count:
                # Leftover of an earlier start that failed before any data was stored.
                shutil.rmtree(directory)
        (self.path / HISTORY).unlink(missing_ok=True)
        return _ClusterHistory(count), _ids(count)

    def _read(self) -> tuple[_ClusterHistory, list[NodeId]]:
        highest = self._highest_number()
        try:
            history = msgspec.json.decode((self.path / HISTORY).read_bytes(), type=_ClusterHistory)
        except FileNotFoundError:
            history = _ClusterHistory(highest)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise StartupError(f"{self.path / HISTORY} is damaged: {error}") from error
        node_ids = [node for node in _ids(highest) if node not in history.removed]
        if not node_ids:
            raise StartupError(
                f"all nodes in {self.path} have been removed; start a new cluster with --fresh"
            )
        return history, node_ids

    def _save(self, history: _ClusterHistory) -> None:
        with _as_startup_error(self.path):
            text = msgspec.json.encode(history, order="sorted").decode()
            replace_file(self.path / HISTORY, f"{text}\n")
        self._history = history

    def _resize(self, nodes: int) -> None:
        if nodes < self.node_count:
            raise StartupError(
                f"the cluster in {self.path} stores data on {self.node_count} nodes and cannot"
                f" start with {nodes}; start all {self.node_count} and run `dynamo cluster change"
                f" --leave {','.join(self.node_ids[nodes:])}`, or delete the data with --fresh"
            )
        if nodes > self.node_count:
            self.add(self.next_node_ids(nodes - self.node_count))


def _ids(count: int) -> list[NodeId]:
    return [NodeId(f"n{number}") for number in range(1, count + 1)]


@contextmanager
def _as_startup_error(path: Path) -> Iterator[None]:
    try:
        yield
    except FileNotFoundError as error:
        raise StartupError(f"cannot use {path}: directory {path.parent} does not exist") from error
    except (FileExistsError, NotADirectoryError) as error:
        raise StartupError(f"cannot use {path}: it is not a directory") from error
    except OSError as error:
        raise StartupError(f"cannot use {error.filename or path}: {error.strerror}") from error
