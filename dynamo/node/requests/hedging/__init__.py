"""Reads that ask only R replicas, and the others if these are late or differ."""
