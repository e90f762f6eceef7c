"""Counters, sets and maps, whose concurrent updates the cluster merges by itself."""
