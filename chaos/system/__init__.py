"""What the lab does differently on Linux and macOS.

`docs/reference/platforms.md` lists the consequences for users.
"""

import sys
from typing import Final

IS_LINUX: Final = sys.platform == "linux"
"""For features that have no fallback, and so must be rejected with an explanation elsewhere."""

HAS_SYSTEM_PROXY_SETTINGS: Final = sys.platform == "darwin"
"""Whether `urllib.request.getproxies` asks the system if the environment has no proxy variable.

That call can crash a process that was forked from one with threads.
"""
