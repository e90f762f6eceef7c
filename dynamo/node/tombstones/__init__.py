"""Garbage-collects deleted keys once their values can no longer be resurrected."""
