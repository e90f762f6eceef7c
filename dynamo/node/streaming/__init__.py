"""Copies whole partitions between nodes, for moves and refills, and drops what has moved away."""
