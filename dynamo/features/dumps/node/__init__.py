"""Reads the pages of a dump from the replicas, and restores them."""
