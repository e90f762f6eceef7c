"""Sends shared keys to other regions: the queue, comparisons, flushes, and large keys."""
