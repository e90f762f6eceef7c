"""The messages between nodes, by subsystem. `base.py` says how one is declared."""

# Importing a module enters its messages in the tables by which frames are decoded.
from dynamo.rpc.messages import (
    chunks,
    coverage,
    generations,
    members,
    membership,
    ordering,
    placement,
    pubsub,
    regions,
    replicas,
    reports,
    space,
    sync,
    tombstones,
    waiting,
)

__all__ = [
    "chunks",
    "coverage",
    "generations",
    "members",
    "membership",
    "ordering",
    "placement",
    "pubsub",
    "regions",
    "replicas",
    "reports",
    "space",
    "sync",
    "tombstones",
    "waiting",
]
