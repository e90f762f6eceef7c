"""Adds a write to the session of its client (`core/session_tokens.py`)."""

from dynamo.core.quorum import Conflicts, WriteQuorum
from dynamo.core.session_tokens import Session
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.writes.client_write import ClientWrite
from dynamo.node.requests.writes.forwarding import Written
from dynamo.node.requests.writes.writer import Writer


async def write_in_session(
    writer: Writer, view: ClusterView, session: Session, put: ClientWrite
) -> Written:
    """Write, and note the result in the session.

    Where reads show the newest value, the write replaces what the session knows. Otherwise its
    earlier write could win by a faster clock. Where they show siblings, the context alone decides.

    Raises:
        DynamoError: as for `Coordinator.put`.
    """
    if put.conflicts in (Conflicts.LATEST, Conflicts.LAST_WRITE_WINS):
        put.context = session.covering(put.key, put.context)
    put.return_state = True
    written = await writer.write(put)
    assert written.state is not None, "it was asked for"
    session.wrote(put.key, written.state.clock(), sure_primaries(view, put.key, put.quorum))
    return written


def sure_primaries(view: ClusterView, key: bytes, quorum: WriteQuorum) -> int:
    """How many primaries of an encoded key surely have a write that met this quorum."""
    preference = view.preference_list(key, quorum.n)
    if preference.sets:  # the partition moves, and the quorum may be met in the set that goes
        return 0
    others = len({view.me, *view.peers()}.difference(preference.primaries))
    return max(quorum.needed - others if quorum.sloppy else quorum.needed, quorum.pw, 0)
