"""The initial administrator's login file in the data directory, regenerated at each startup.

Whoever can read the file can read the data too. The login is valid only on this node, and only from
this machine.
"""

from pathlib import Path
from typing import Final

from dynamo.core.users.passwords import LOCAL_ADMIN
from dynamo.credentials import write_login_file

LOCAL_ADMIN_FILE: Final = LOCAL_ADMIN


def write_local_admin(directory: Path, password: str) -> None:
    """Write `user:password`, readable by the owner alone.

    Raises:
        OSError: it cannot be written.
    """
    write_login_file(directory / LOCAL_ADMIN_FILE, LOCAL_ADMIN, password, may_replace=True)
