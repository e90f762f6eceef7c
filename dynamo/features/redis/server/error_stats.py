"""Counts a node's error replies, and logs refused commands, which some applications hide."""

import logging
import re
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from dynamo.core.support.metrics import CounterMetric, Metric

log = logging.getLogger(__name__)

CODES_MAX: Final = 128
"""The most distinct error codes that are counted; further codes count as ERR.

The limit is needed because scripts can invent codes.
"""

LOGGED_REFUSALS_MAX: Final = 256
"""The most distinct (command, reason) pairs that are logged as refused.

The limit is needed because clients can invent commands. Further refusals are still counted.
"""

_REFUSALS: Final = ("UNSUPPORTED", "NOPERM")
_CODES_WITH_METRIC: Final = (*_REFUSALS, "NOAUTH", "OOM", "TRYAGAIN")

_CODE: Final = re.compile(r"[A-Z_]{1,32}(?=\s|$)")
_REASON_PREFIX: Final = re.compile(r"[^'\d]*")  # an error text up to its first quote or digit


class ErrorStats:
    """Counts the error replies since the start of the node.

    Attributes:
        by_code: the number of replies for each error code.
    """

    def __init__(self) -> None:
        self.by_code = Counter(dict.fromkeys(("ERR", *_CODES_WITH_METRIC), 0))
        self._logged_refusals: set[tuple[str, str]] = set()

    def metrics(self) -> Sequence[Metric]:
        """A counter of all error replies, and one for each code that an operator can act on."""
        return [
            CounterMetric("redis_errors", "error replies to Redis clients", self.by_code.total),
            *(
                CounterMetric(
                    f"redis_errors_{code.lower()}",
                    f"error replies with the code {code}",
                    partial(self.by_code.__getitem__, code),
                )
                for code in _CODES_WITH_METRIC
            ),
        ]

    def count(self, reply: bytes, command: str = "", client: str = "") -> str:
        """Count an encoded error reply, and return its code.

        A refusal is logged once for each command and reason.
        """
        text = reply[1:300].decode(errors="replace").rstrip()
        code = found[0] if (found := _CODE.match(text)) else "ERR"
        self.by_code[code if code in self.by_code or len(self.by_code) < CODES_MAX else "ERR"] += 1
        if code not in _REFUSALS or len(self._logged_refusals) >= LOGGED_REFUSALS_MAX:
            return code
        if (kind := (command, _REASON_PREFIX.findall(text)[0])) not in self._logged_refusals:
            self._logged_refusals.add(kind)
            reason = text.partition(", with args")[0]  # arguments may be secret
            fields = {"command": command, "client": client, "reason": reason}
            log.warning("Redis command rejected", extra=fields)
        return code
