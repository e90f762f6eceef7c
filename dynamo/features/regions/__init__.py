"""Active-active replication between clusters, called regions (`docs/design/regions.md`).

Each node streams its writes of shared buckets to the other regions, and compares them in the
background (`node/`). The feature attaches to the object store's writes, flushes, tombstone
collection and session reads. It needs the Redis feature, whose channels regions can share.

The region configuration stays in `core/regions/`, because a shared bucket changes the rules for
every write to it. `rpc/region_wire.py` is the network, which a node is given like its own.
"""
