"""Sends shared keys to other regions: the queue, comparisons, sync barriers, and large keys."""
