"""The limits of watches (`docs/http/watches.md`)."""

from typing import Final

KEYS_MAX: Final = 256
"""The most keys that one watch can name."""

RANGE_KEYS_MAX = 20_000
"""The most keys in a watched range. No limit on keys counts the deleted ones."""

WATCHES_MAX = 10_000
"""The most watches on one node."""

FOLLOWED_KEYS_MAX = 200_000
"""The most distinct keys that the watches of one node follow."""

NAMES_BYTES_MAX = 64 * 2**20
"""The total size of those keys and of the watched prefixes and bounds."""

SHOWN_KEYS_MAX = 1_000_000
"""The most keys of all watches of one node, counting each key once for every watch."""

DELETED_BYTES_MAX = 128 * 2**20
"""The memory for the deleted keys of ranges, which are kept until all primaries confirm them."""

UNSENT_BYTES_MAX = 64 * 2**20
"""The unsent events of all watches of one node, apart from one event for each watch."""

EVENT_BYTES_MAX: Final = 64 * 2**10
"""A larger state is announced without its content."""
