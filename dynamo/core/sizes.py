"""The sizes at which a node starts to handle a request differently, in ascending order.

None of them is a limit: a larger request is served too, but takes another path.
"""

from typing import Final

_KIB: Final = 2**10
_MIB: Final = 2**20

REPORTED_VALUE_BYTES_MIN: Final = 16 * _KIB
"""Values of at least this size can appear among the largest values in the Traffic report."""

DIRECT_RESPONSE_BYTES_MAX: Final = 16 * _KIB
"""An HTTP response up to this size fits an empty write buffer, so it is sent without a task."""

SEPARATE_WORKLOAD_BYTES_MIN: Final = 64 * _KIB
"""Requests for values of at least this size form a separate workload in fair admission."""

UNCHARGED_BYTES_MAX: Final = 64 * _KIB
"""A connection's input and output up to this size are not charged to the memory budget."""

SPARE_ROOM_FRAME_BYTES_MAX: Final = 128 * _KIB
"""Frames up to this size get extra room when a larger one has filled the buffer for a peer."""

SPARE_ROOM_ROW_BYTES_MAX: Final = 128 * _KIB
"""Commits with a larger row are ignored when deciding whether a small one fits the disk queue."""

SPLICED_BYTES_MIN: Final = 256 * _KIB
"""Strings of at least this size are written to the log and to peers without being copied."""

LARGE_STATE_BYTES_MIN: Final = 256 * _KIB
"""States of at least this size wait in the work queue, are read in a thread, and have summaries."""

USUAL_TIMEOUT_BYTES_MAX: Final = 1 * _MIB
"""A larger state gets extra time to travel between nodes, according to its size."""

UNQUEUED_MEMBERS_BYTES_MAX: Final = 1 * _MIB
"""Reads of a collection's members that exceed this size take turns, which bounds their memory."""

LOGGED_OBJECT_BYTES_MIN: Final = 5 * _MIB
"""Writing an object of at least this size logs a warning, as in Riak."""
