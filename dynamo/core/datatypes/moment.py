"""When and under which rules an update is applied, as its coordinator knows it."""

from collections.abc import Callable
from typing import NamedTuple

from dynamo.core.chunks.forest import Forest
from dynamo.core.ids import Actor
from dynamo.core.stamps import OrderPosition


class Moment(NamedTuple):
    """All that an update knows beside its key. Instants are of the cluster's time.

    Attributes:
        now_ms: TTLs count from here. It stands still during the update.
        read_at_ms: when the read before the update began. A key that has expired since then counts
            as alive, because that read may have missed an extension.
        settled_ms: incarnations that expired by then are settled (`updates.py`).
        level: whose rules apply. That is the cluster's level, but at most 3 where each update reads
            all acknowledged ones, since the records of level 4 would tell it nothing.
        deletes_win: a delete also ends concurrent updates of its key (`merging/deletes.py`).
        is_remote: whether an actor is of another region, whose claims are no rivals.
        is_space_short: a delete must free space, so it records no reset (`merging/resets.py`).
        is_ordered: the update is linearizable for its key, so no concurrent one is merged with it.
        forest: the chunks of the key; None where it can have none.
        stamping: its place in that order.
    """

    now_ms: int
    read_at_ms: int
    settled_ms: int
    level: int
    deletes_win: bool = False
    is_remote: Callable[[Actor], bool] = lambda _actor: False
    is_space_short: bool = False
    is_ordered: bool = False
    stamping: OrderPosition | None = None
    forest: Forest | None = None
