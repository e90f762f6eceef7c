"""Fair admission: whoever causes a node's load waits for it, or is rejected because of it.

`workloads.py` classifies requests, and `scheduler.py` decides which may run; both are pure.
`gate.py` makes requests wait on the event loop, and `waits.py` keeps a wait from producing a late
write. `key_windows.py` applies the same rules to the keys of a multi-key request.
`statistics.py` reports the delays and rejections.
"""
