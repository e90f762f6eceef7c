"""Messages about transactions (`node/transactions/`)."""

from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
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


@request(330, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class ForwardTransaction(Request[TransactionDone]):
    """Asks a node to drive an unconditional transaction, given as encoded keys and operations.

    Attributes:
        id: the sender consents to the commit by reporting this id as active. Without an id, as
            below feature level 15, the request is refused, and its sender runs the transaction.
    """

    operations: bytes
    id: int = 0


@reply(333)
class TransactionStatus(Reply):
    """Whether an attempt is making progress, or a forwarded transaction is still wanted."""

    is_active: bool


@request(
    332,
    fence=EpochCheck.NONE,
    is_write=False,
    awaits=Precondition.NOTHING,
    level=LOCKED_WRITES_LEVEL,
)
class ReadTransactionStatus(Request[TransactionStatus]):
    """Asks a node about one of its attempts, or about a transaction that it has forwarded."""

    id: int
