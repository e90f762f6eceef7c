"""Finds and repairs the differences between replicas, by their hash trees (Dynamo 4.7)."""
