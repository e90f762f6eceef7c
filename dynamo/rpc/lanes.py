"""The two lanes in which calls to peers travel."""

import enum


class Lane(enum.Enum):
    """On whose behalf a call is made. Lanes differ only on a slow link (`node/peers/slow_links/`).

    Attributes:
        CLIENT: someone waits for the outcome, so the timeout applies to the whole call.
        BACKGROUND: the timeout applies to each message of the call, which may therefore take as
            long as it makes progress. Its caller must not keep any other state of a key in memory
            meanwhile (`node/tombstones/collector.py`).
    """

    CLIENT = enum.auto()
    BACKGROUND = enum.auto()
