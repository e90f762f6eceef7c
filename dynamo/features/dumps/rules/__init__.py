"""The format of a dump, and the decisions of a restore."""
