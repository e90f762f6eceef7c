"""Linearizability checking: searches for an order of operations that explains all results."""
