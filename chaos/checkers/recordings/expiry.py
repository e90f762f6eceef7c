"""The lab's TTLs, and the `Operation.note` texts by which the expiry rules find requests."""

from typing import Final

TTL_S: Final = 2.0
TOUCHED_S: Final = 4.0
LEASE_S: Final = 0.25

SLACK_S: Final = 0.5
"""How much the nodes may disagree about the time; they measure it over a busy network."""

WRITTEN: Final = "with a TTL"
EARLY: Final = "before the expiry"
LATE: Final = "after the expiry"
TOUCH: Final = "touch"
"""The note of a request that only changes a TTL. It is recorded as a GET that shows nothing."""

RIVAL_TTLS: Final = "rival-ttls"
"""The workload in which a counter gets a long TTL, and then a short one."""

LONG: Final = "with a long TTL"
SHORT: Final = "with a short TTL"
LONG_ADDS: Final = 10
"""The amount of the increment that sets the long TTL. All other increments together add less, so
a counter's value shows whether it includes this one."""
