"""Dumps: their contents, their file format, and how a restore merges them into a cluster."""
