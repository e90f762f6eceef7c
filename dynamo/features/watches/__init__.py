"""Watches, which stream the current and later states of keys (`docs/design/watches.md`).

Each replica reports its changes to the nodes that watch them (`node/`). The watching node then
reads the key, and sends its state to the clients (`api/`, `http/`).

The feature listens to the object store's commits, and otherwise uses ordinary reads and listings.
`core/watch_limits.py` has the limits that the client shares.
"""
