"""Cluster membership, failure detection, and the gossip records that all nodes share."""
