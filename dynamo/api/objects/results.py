"""The result of a put, and the warnings that can accompany a successful write."""

from typing import Final, NamedTuple

from dynamo.core.objects.views import ObjectView
from dynamo.core.quorums.replication import NORMAL_REPLICATION, Replication
from dynamo.core.support.warning_codes import WarningCode

NO_VALUE_FOUND: Final = (
    f"{WarningCode.NO_VALUE_FOUND}: some nodes did not respond, so a tombstone was stored in"
    " case they have a value"
)
"""The warning for a precautionary delete. Clients match on its code."""

REDUCED_DURABILITY: Final = (
    f"{WarningCode.REDUCED_DURABILITY}: the write met its w, but fewer than a majority of"
    " replicas have stored it (set dw to require more, or dw=1 to accept this)"
)
"""The warning for a write that has succeeded without the built-in `dw`."""


class PutResult(NamedTuple):
    """The result of a write.

    Attributes:
        view: the object after the write, if the client asked for that.
        left_ms: the time until the value expires; None if it does not.
    """

    view: ObjectView | None = None
    left_ms: int | None = None
    replication: Replication = NORMAL_REPLICATION
