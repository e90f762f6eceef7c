"""When and under which rules an update is applied, as its coordinator knows it."""

from collections.abc import Callable
from typing import NamedTuple

from dynamo.core.chunks.forest import Forest
from dynamo.core.ids import Actor
from dynamo.core.stamps import OrderPosition


class Moment(NamedTuple):
    """The inputs of an update other than the key's state. All times are cluster time.

    Attributes:
        now_ms: TTLs count from here. It stands still during the update.
        read_at_ms: when the read before the update began. A key that has expired since then counts
            as alive, because that read may have missed a TTL extension.
        settled_ms: incarnations that expired by then can no longer have their TTL extended
            (`updates.py`).
        encoding: the encoding of the version to write, numbered by the feature level that
            introduced it. It is the cluster's feature level, but at most 3 where each update reads
            all acknowledged updates, since the records of level 4 are not needed there.
        deletes_win: a delete also cancels concurrent updates of its key (`merging/deletes.py`).
        is_remote: whether an actor is in another region, whose claims do not compete with ours.
        is_space_short: a delete must free space, so it records no reset (`merging/resets.py`).
        is_ordered: the update is linearizable for its key, so no concurrent one is merged with it.
        forest: the chunks of the key; None where it can have none.
        stamping: the position of an ordered update in its key's order.
        generation: the bucket generation of the key (`core/generations.py`).
        compresses: the feature level and the bucket's properties allow a compressed value.
    """

    now_ms: int
    read_at_ms: int
    settled_ms: int
    encoding: int
    deletes_win: bool = False
    is_remote: Callable[[Actor], bool] = lambda _actor: False
    is_space_short: bool = False
    is_ordered: bool = False
    stamping: OrderPosition | None = None
    forest: Forest | None = None
    generation: int = 0
    compresses: bool = False
