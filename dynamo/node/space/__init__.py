"""Frees space on a disk that is nearly full: hints, expired values, eviction."""
