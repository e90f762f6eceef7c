"""Queries for ranges of keys and of secondary indexes."""
