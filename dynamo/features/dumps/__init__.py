"""Dumps and restores of a running cluster, and the import and export of files and Redis servers.

The commands (`commands/`) read and write pages of keys through the routes in `http/`. A node reads
each page from all replicas, and restores it with replica writes or updates (`node/`).

The rules that a coordinator or the tombstone collector applies during a restore stay in
`core/dumps/`, because they are part of an ordinary update and of collection.
"""
