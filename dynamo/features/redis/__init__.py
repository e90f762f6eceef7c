"""The Redis protocol, with Lua scripts, pub/sub and blocking pops (`docs/design/redis.md`).

`server/` parses commands, `rules/` translates them into operations on data types, and `api/` runs
those as ordinary reads, updates and transactions. The feature adds a client port, and the
interpreter that an update calls for a script (`lua/`).

Data types, Paxos and transactions stay in the store, because HTTP requests use them too. So does
the readiness of the Redis port (`api/readiness.py`), which is part of `/ready` and of each stop.
"""
