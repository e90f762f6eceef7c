"""Describes whom a starting node is waiting for, and what the operator can do about it."""

from collections.abc import Collection

from dynamo.core.ids import NodeId
from dynamo.core.reports.members import StartupWait
from dynamo.core.reports.wording import list_nodes, subject_and_verb


def wait_for_founder(me: NodeId, founder: NodeId, silent_seeds: Collection[NodeId]) -> StartupWait:
    """The node has found no cluster, and another seed is responsible for creating one."""
    sentence = (
        f"{me} has not found a cluster, and is waiting for {founder}, because the seed with the"
        " lowest ID creates it."
    )
    if silent_seeds:
        sentence += f" Among its seeds, {subject_and_verb(silent_seeds, 'is', 'are')} unreachable."
    to_do = f"If this persists, run `dynamo status` on {founder}, or check its log."
    if founder in silent_seeds:
        to_do = (
            f"Start {founder}, or any seed that is already in the cluster. If {founder} has been"
            " retired or has moved, correct [node] seeds on all nodes and restart them."
        )
    return StartupWait(nodes=sorted({founder, *silent_seeds}), sentence=sentence, to_do=to_do)


def wait_for_running_cluster(me: NodeId, addresses: Collection[str]) -> StartupWait:
    """The node has found no cluster, and none of its seeds has a node ID."""
    return StartupWait(
        nodes=sorted(addresses),
        sentence=f"{me} is waiting for a running cluster at {', '.join(sorted(addresses))}.",
        to_do="Start a member at that address. To create a new cluster, write [node] seeds as"
        " ID@HOST:PORT.",
    )


def wait_for_own_cluster(me: NodeId, caller: str) -> StartupWait:
    """The node is empty, and rejects a cluster that may be its own. `caller` is ID@HOST:PORT."""
    node = caller.partition("@")[0]
    return StartupWait(
        nodes=[node],
        sentence=f"{me} is empty, and is being called by {node}, but has not found any of its"
        f" seeds in the cluster of {node}.",
        to_do=f"To rejoin that cluster, add {caller} to [node] seeds on {me} and restart {me}. To"
        " create a new cluster, start its other seeds.",
    )


def wait_for_metadata(me: NodeId, peers: Collection[NodeId]) -> StartupWait:
    """The node needs a gossip exchange with these peers."""
    return StartupWait(
        nodes=sorted(peers),
        sentence=f"{me} is waiting for cluster metadata from {list_nodes(peers)}.",
        to_do=f"If this persists, check the network and the log on {me}.",
    )
