"""Counts the error replies of a node, and logs refusals, which some programs hide from users."""

import logging
import re
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from dynamo.core.metrics import Count, Metric

log = logging.getLogger(__name__)

CODES_MAX: Final = 128
"""Scripts can invent codes. Further ones count as ERR."""

LOGGED_MAX: Final = 256
"""Clients can invent commands. Further ones are only counted."""

_REFUSALS: Final = ("UNSUPPORTED", "NOPERM")
_WITH_METRIC: Final = (*_REFUSALS, "NOAUTH", "OOM", "TRYAGAIN")

_CODE: Final = re.compile(r"[A-Z_]{1,32}(?=\s|$)")
_FIXED_WORDS: Final = re.compile(r"[^'\d]*")  # a reason up to its first name or number


class ErrorStats:
    """The error replies since the start of the node.

    Attributes:
        by_code: how many began with each code.
    """

    def __init__(self) -> None:
        self.by_code = Counter(dict.fromkeys(("ERR", *_WITH_METRIC), 0))
        self._logged: set[tuple[str, str]] = set()

    def metrics(self) -> Sequence[Metric]:
        """All errors, and those that an operator can remedy."""
        return [
            Count("redis_errors", "error replies to Redis clients", self.by_code.total),
            *(
                Count(
                    f"redis_errors_{code.lower()}",
                    f"error replies with the code {code}",
                    partial(self.by_code.__getitem__, code),
                )
                for code in _WITH_METRIC
            ),
        ]

    def count(self, reply: bytes, command: str = "", client: str = "") -> None:
        """Count an encoded error reply. A refusal is logged once for each command and reason."""
        text = reply[1:300].decode(errors="replace").rstrip()
        code = found[0] if (found := _CODE.match(text)) else "ERR"
        self.by_code[code if code in self.by_code or len(self.by_code) < CODES_MAX else "ERR"] += 1
        if code not in _REFUSALS or len(self._logged) >= LOGGED_MAX:
            return
        if (kind := (command, _FIXED_WORDS.findall(text)[0])) not in self._logged:
            self._logged.add(kind)
            reason = text.partition(", with args")[0]  # arguments may be secret
            fields = {"command": command, "client": client, "reason": reason}
            log.warning("a Redis command is refused", extra=fields)
