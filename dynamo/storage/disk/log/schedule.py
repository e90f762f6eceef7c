"""Decides when a memtable is checkpointed although the log is neither full nor idle.

Removed data occupies LMDB's pages, and counts as used, until its removal is checkpointed. Under a
light load the log takes many minutes to fill, so a memtable's age is limited too. Ages are in ticks
of `LogLimits.rest_s`, which is one second by default.
"""

from typing import Final

from dynamo.storage.disk.log.memtable import Memtable

_REMOVAL_DUE_TICKS: Final = 10
_REMOVAL_OVERDUE_TICKS: Final = 30

_DUE_TICKS: Final = 60
"""Any write may replace a larger value, and finding that out would cost a read."""


def is_due(memtable: Memtable) -> bool:
    """Whether a memtable's checkpoint should begin."""
    ticks_max = _REMOVAL_DUE_TICKS if memtable.has_removals else _DUE_TICKS
    return memtable.is_awaited or memtable.age_ticks >= ticks_max


def is_overdue(memtable: Memtable) -> bool:
    """Whether a memtable's removals have waited so long that checkpoints should pause less."""
    return memtable.age_ticks >= _REMOVAL_OVERDUE_TICKS and memtable.has_removals
