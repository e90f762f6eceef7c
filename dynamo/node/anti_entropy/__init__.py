"""Finds and repairs differences between replicas, using their hash trees (Dynamo 4.7)."""
