"""The file that marks a data directory as a backup and records when it was taken."""

from pathlib import Path
from typing import Final

import msgspec

from dynamo.core.cluster.backups import BackupInterval
from dynamo.errors import StartupError

BACKUP_FILE: Final = "backup.json"


def encode_backup(backup: BackupInterval) -> bytes:
    """The content of the file."""
    return msgspec.json.format(msgspec.json.encode(backup)) + b"\n"


def read_backup(directory: Path) -> BackupInterval | None:
    """The backup that a data directory came from; None if it did not come from one.

    Raises:
        StartupError: the file cannot be read.
    """
    path = directory / BACKUP_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=BackupInterval)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise StartupError(
            f"cannot read {path}: {error}; delete the file to start the node without checking that"
            " all nodes' backups match"
        ) from error
