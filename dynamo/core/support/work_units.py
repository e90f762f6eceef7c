"""Work is counted in steps instead of time, so a request is treated alike on every machine.

A step is about a microsecond: one word parsed, one element of a reply, 128 bytes compared with a
pattern.
"""

from typing import Final

DECODED_BYTES_PER_STEP: Final = 32
"""How many bytes of a stored value count as one work step (about 1 us) when it is decoded.

The number is low because the value may be a data type with many small members.
"""

BODY_BYTES_PER_STEP: Final = 512
"""How many bytes of a request or response body are parsed or rendered in one work step."""


class WorkCounter:
    """Counts the work done for one client, request or script, in steps of about a microsecond.

    Attributes:
        steps: the total so far. Any code that does work adds to it.
    """

    def __init__(self) -> None:
        self.steps = 0
