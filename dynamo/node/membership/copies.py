"""Stops copies of data directories from joining the original cluster (`core/cluster/lineage.py`).

A copy has the addresses of the original's nodes, so it dials them first. They refuse it if the
original was started again after the copy was made. A detached copy, made by `dynamo detach` or
`dynamo backup`, is always refused.
"""

import asyncio
import shlex
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from dynamo.core.cluster.facts import MEMBER, Fact
from dynamo.core.cluster.lineage import Lineage, forget_start
from dynamo.core.cluster.membership import decode_member
from dynamo.core.ids import Address
from dynamo.errors import CodecError, HandshakeRefused, PeerError, StartupError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.fact_store import FactStore
from dynamo.rpc.peers import Peers
from dynamo.storage.disk.lineage import LineageStore

CHECK_S = 0.5


async def forget_originals(lineage: Lineage, store: LineageStore, memory: FactStore) -> None:
    """Remove the start numbers of the original's nodes from the disk of a detached copy.

    Raises:
        StorageError: the disk failed.
        Overloaded: too many writes wait for the disk.
    """
    if lineage.knows_originals:
        await asyncio.gather(*map(memory.write, _without_starts(memory.load())))
        store.write(replace(lineage, knows_originals=False))


def _without_starts(facts: Iterable[Fact]) -> Iterable[Fact]:
    for fact in facts:
        with suppress(CodecError):  # the node ignores such a fact at its start, too
            if fact.name[:1] == MEMBER:
                record = decode_member(fact)
                yield replace(record, start=forget_start(record.start)).to_fact()


async def check_old_address(
    view: ClusterView,
    peers: Peers,
    clock_s: Callable[[], float],
    *,
    rpc: Address,
    data_dir: Path,
    taken_s_max: float,
) -> None:
    """If this node has moved to another address, check that it does not also run at the old one.

    Raises:
        StartupError: a process with its name runs there, and still does after `taken_s_max`.
    """
    record = view.my_record
    if record is None or record.rpc == rpc:
        return
    until_s = clock_s() + taken_s_max
    while (refusal := await _refusal_at(record.rpc, view, peers)) is not None:
        if refusal.outdated or clock_s() >= until_s:
            raise StartupError(explain_copy(str(refusal), data_dir))
        await asyncio.sleep(CHECK_S)


async def _refusal_at(address: Address, view: ClusterView, peers: Peers) -> HandshakeRefused | None:
    """The refusal of a process with this node's name at `address`; None if there is none."""
    try:
        caller = await peers.connect_to(view.me, address)
    except HandshakeRefused as refusal:
        return refusal if refusal.outdated or refusal.name_taken_at else None
    except PeerError:
        return None
    caller.abort()
    return None


def explain_copy(refusal: str, data_dir: Path) -> str:
    """Explain why a copy or an older state of a data directory is refused, and what helps."""
    command = f"dynamo detach --data-dir {shlex.quote(str(data_dir))}"
    return (
        f"{refusal}, and the data here is older, or a copy: `{command}` makes a copy a cluster of"
        " its own; to have this node in its cluster again, start it with an empty data directory"
    )
