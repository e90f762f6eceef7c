"""The limits of retryable writes. Clients import them without the nodes' storage encoding."""

from typing import Final

ATTEMPTS_MAX: Final = 255
"""The highest attempt number of a write."""

LANES_MAX: Final = 256
"""The maximum number of lanes in a key's ledger."""
