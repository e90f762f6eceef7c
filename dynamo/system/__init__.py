"""What the store does differently on Linux, macOS and Windows.

These modules can be imported on every system. A node needs Unix; the client and the commands that
only send requests do not. `docs/reference/platforms.md` lists the consequences for users.
"""

import sys
from typing import Final

IS_WINDOWS: Final = sys.platform == "win32"


def explain_unix_requirement(subject: str) -> str:
    """The error message for a command that cannot run on Windows."""
    return (
        f"{subject} requires Linux or macOS. On Windows, run it in WSL 2 (install that with"
        " `wsl --install`) or in a container. The Python clients and commands such as `dynamo get`"
        " work on Windows, and can connect to a cluster that runs there."
    )
