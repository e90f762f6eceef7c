"""The login of the first administrator: a file in the data directory, made anew at each start.

Whoever can read it can read the data too. It counts only on this node and from this machine.
"""

import os
from pathlib import Path
from typing import Final

from dynamo.core.users.book import LOCAL_ADMIN

LOCAL_ADMIN_FILE: Final = LOCAL_ADMIN


def write_local_admin(directory: Path, password: str) -> None:
    """Write `user:password`, readable by the owner alone.

    Raises:
        OSError: it cannot be written.
    """
    path = directory / LOCAL_ADMIN_FILE
    path.unlink(missing_ok=True)  # an existing file would keep its mode
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(f"{LOCAL_ADMIN}:{password}\n")
