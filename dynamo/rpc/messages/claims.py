"""Claims of the writes that have an idempotency key (`node/requests/writes/claims.py`)."""

import enum

from dynamo.core.cluster.levels import CLAIMS_LEVEL
from dynamo.rpc.messages.base import Done, EpochCheck, Precondition, Reply, Request, reply, request


class Witnessed(enum.IntEnum):
    """Whether a witness has an earlier claim of an attempt, or may have forgotten one."""

    NEW = 0
    TAKEN = 1
    UNSURE = 2


@reply(341)
class ClaimAnswer(Reply):
    """What a witness knew before it recorded a claim."""

    verdict: Witnessed


@request(
    340, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, level=CLAIMS_LEVEL
)
class ClaimWrite(Request[ClaimAnswer]):
    """Records the hashed name of an attempt, whose idempotency key was made at `time_ms`."""

    name: int
    time_ms: int


@request(
    342, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, level=CLAIMS_LEVEL
)
class ReleaseClaim(Request[Done]):
    """Withdraws the sender's claim of an attempt that has had no effect."""

    name: int
