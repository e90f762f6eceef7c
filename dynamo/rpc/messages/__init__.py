"""The messages between nodes, by subsystem. `base.py` says how one is declared."""

# Importing a module enters its messages in the tables by which frames are decoded.
from dynamo.rpc.messages import (
    anti_entropy,
    blocking_pops,
    chunks,
    coverage,
    generations,
    hints,
    members,
    membership,
    paxos,
    placement,
    pubsub,
    regions,
    replicas,
    reports,
    space,
    tombstones,
    transfers,
    watches,
)

__all__ = [
    "anti_entropy",
    "blocking_pops",
    "chunks",
    "coverage",
    "generations",
    "hints",
    "members",
    "membership",
    "paxos",
    "placement",
    "pubsub",
    "regions",
    "replicas",
    "reports",
    "space",
    "tombstones",
    "transfers",
    "watches",
]
