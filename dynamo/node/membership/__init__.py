"""Cluster membership, failure detection, and the gossiped facts that all nodes share."""
