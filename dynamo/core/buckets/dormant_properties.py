"""The properties that delete data, and that old feature levels stored without acting on them.

Neither converted data (`old_data.py`) nor a restored dump may let such a property take effect.
"""

from typing import Final

_EFFECTIVE_FROM_LEVEL: Final = {"ttl_s": 2, "ttl_jitter": 2, "eviction": 4}


def dormant_property_names(level: int) -> set[str]:
    """The properties that delete data now, but had no effect at this feature level."""
    return {name for name, effective in _EFFECTIVE_FROM_LEVEL.items() if level < effective}
