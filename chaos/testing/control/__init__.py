"""Controls a real cluster from another process.

verbs.py    runs a command, such as `split` or `heal`; the demo's server uses it too
process.py  the process that runs the nodes of a `BreakableCluster`
client.py   starts that process from a test, and sends it commands
"""
