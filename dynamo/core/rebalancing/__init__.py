"""Rebalancing: computes the next assignment of partitions to nodes, and agrees on it."""
