"""Copies whole partitions between nodes, for moves and rebuilds, and drops data that has moved."""
