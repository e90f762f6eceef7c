"""Flushes buckets: a new generation begins, and the keys of earlier ones are swept away."""
