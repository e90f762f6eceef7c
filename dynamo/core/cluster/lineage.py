"""The history of a data directory, which reveals a rollback to an old snapshot or a clone.

The rule
========
A directory records a series of *points*. A point consists of a random number for each process
start, and a count that increases about once a second while the node stores data. Other nodes
remember the last point, and send it back in each handshake. A node that receives a point that its
directory does not contain is running on an older state or on a clone. It records this in the
directory and stops (`node/membership/gate.py`).

1. An up-to-date directory is never rejected. A point is made durable, in a separate file that is
   always flushed, before any peer learns of it. A point that cannot be stored is not announced.
   Release 0.1.0 keeps the starts but drops the counts, and a start without a count matches any
   count.
2. An older state cannot catch up. A restored snapshot runs under a new start number, so the count
   of the start during which it was taken never increases again.
3. Deleted values stay deleted. A tombstone is collected only after all nodes were up and had stored
   it for many seconds. By then, every node remembers a later point of every node that held the
   value.

A node that was down may remember only old points, and so miss a rollback.
`node/membership/rollback_check.py` describes what a node defers until enough peers have checked it.
An empty directory has a different id and passes this check; in that case the placement determines
which of the two disks is current (`peer_admission.py`).

Detached clones
===============
`dynamo detach` gives a directory a new id, and records the ids of its originals. The node forgets
the points of all other nodes, so that any set of detached directories is accepted as one cluster.
It does not communicate with nodes that associate its node id with an original's directory id. The
originals reject the clone too, along with every node that knows of them only through the clone. Nor
does a clone join a cluster in which its node id has run on a different copy.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from dynamo.core.ids import NodeId

ID_BYTES: Final = 8
"""The size of a directory's id and of a start's number; both are random."""

START_BYTES: Final = 2 * ID_BYTES

_FORGOTTEN: Final = bytes(ID_BYTES)
"""The placeholder for another node's start number, after `dynamo detach` has erased it."""

STARTS_MAX: Final = 4096
"""The maximum number of process starts that a data directory records.

At this limit, the directory takes a new id and begins a new list. Points that other nodes remember
for the old id are ignored.
"""

ORIGINALS_MAX: Final = 16
"""The maximum number of source directories that a detached clone records.

A clone of a clone has two. The oldest are dropped.
"""


class LineagePoint(NamedTuple):
    """A point in the history of a directory.

    Attributes:
        start: the directory's id, then the random number of one process start.
        ticks: a counter that rises about once a second while that process stores data.
    """

    start: bytes
    ticks: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Lineage:
    """The start history of one data directory, used to detect rollbacks and clones.

    Attributes:
        directory: the directory's id.
        originals: ids of the directories of which it is a copy, recorded by `dynamo detach`.
        starts: the random number of each process start under this id.
        ticks: for each start, the last value of its counter (`LineagePoint.ticks`), if known.
        seen: the last `LineagePoint` that each other node has reported.
        knows_originals: `dynamo detach` has run, but the store still has the start numbers of the
            original cluster's nodes.
        shut_out: the reason why the directory cannot be used until `dynamo detach` is run; "" if it
            can be used.
    """

    directory: bytes
    originals: tuple[bytes, ...] = ()
    starts: tuple[bytes, ...] = ()
    ticks: Mapping[bytes, int] = field(default_factory=dict)
    seen: Mapping[NodeId, LineagePoint] = field(default_factory=dict)
    knows_originals: bool = False
    shut_out: str = ""

    @property
    def last_start(self) -> bytes:
        """The id of the latest process start: the directory's id, then that start's number."""
        return self.directory + self.starts[-1]

    @property
    def last_point(self) -> LineagePoint:
        """The latest point in the directory's history: the last process start and its counter."""
        return LineagePoint(self.last_start, self.ticks.get(self.starts[-1], 0))

    @property
    def is_just_detached(self) -> bool:
        """Whether this is the directory's first start since `dynamo detach`."""
        return bool(self.originals) and len(self.starts) == 1

    def with_new_process_start(self, drawn: bytes) -> "Lineage":
        """This history with a new process start added. `drawn` is `START_BYTES` random bytes."""
        before = self
        number = drawn[:ID_BYTES]
        if len(self.starts) >= STARTS_MAX:
            before = replace(self, directory=drawn[ID_BYTES:], starts=(), ticks={})
        return replace(before, starts=(*before.starts, number), ticks={**before.ticks, number: 0})

    def with_run_counter_raised(self) -> "Lineage":
        """This history with the running process's counter raised by one.

        That happens about once a second while the node stores data.
        """
        return replace(self, ticks={**self.ticks, self.starts[-1]: self.last_point.ticks + 1})

    def after_detach(self, drawn: bytes) -> "Lineage":
        """The new, empty history that `dynamo detach` gives a copy of this directory.

        `drawn` is its new id, `ID_BYTES` random bytes.
        """
        originals = (*self.originals, self.directory)[-ORIGINALS_MAX:]
        return Lineage(directory=drawn, originals=originals, knows_originals=True)

    def lacks_process_start(self, start: bytes) -> bool:
        """Whether a process start that a peer remembers has this directory's id, but is unknown.

        That start must have been on a copy of the directory.
        """
        return start[:ID_BYTES] == self.directory and start[ID_BYTES:] not in self.starts

    def is_other_directory(self, point: LineagePoint) -> bool:
        """Whether a peer remembers this node as running on a different data directory."""
        directory = point.start[:ID_BYTES]
        number = point.start[ID_BYTES:]
        return directory != self.directory and number not in (b"", _FORGOTTEN)

    def is_behind(self, point: LineagePoint) -> bool:
        """Whether a peer remembers a process start or a counter that this directory never reached.

        If so, the directory is an old snapshot or a clone.
        """
        directory = point.start[:ID_BYTES]
        number = point.start[ID_BYTES:]
        if directory != self.directory or number == _FORGOTTEN:
            return False
        return number not in self.starts or point.ticks > self.ticks.get(number, point.ticks)


OF_FORMAT_2: Final = Lineage(directory=bytes(ID_BYTES))
"""The start history assumed for a directory in data format 2, which stored none.

It is the same for a directory and its copies.
"""


def without_start_number(start: bytes) -> bytes:
    """A peer's start id with only its directory id kept, as `dynamo detach` stores it."""
    return (start or OF_FORMAT_2.directory)[:ID_BYTES] + _FORGOTTEN


def is_start_of_original(start: bytes, originals: Collection[object]) -> bool:
    """Whether a process started on one of the directories from which a clone was copied."""
    return start[:ID_BYTES] in originals and start[ID_BYTES:] != _FORGOTTEN
