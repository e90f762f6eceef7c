"""Messages about transactions on contended keys (`node/extensions/transactions/router.py`)."""

from dynamo.core.cluster.levels import TRANSACTIONS_LEVEL
from dynamo.rpc.messages.base import EpochCheck, Precondition, Reply, Request, reply, request


@reply(331)
class TransactionDone(Reply):
    """A forwarded transaction has taken effect.

    Attributes:
        results: the encoded results of each key's operations, in the order of the request.
        has_waited: other transactions were using its keys.
    """

    results: bytes
    has_waited: bool


@request(
    330, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING, level=TRANSACTIONS_LEVEL
)
class ForwardTransaction(Request[TransactionDone]):
    """Asks a node to drive an unconditional transaction, given as encoded keys and operations."""

    operations: bytes
