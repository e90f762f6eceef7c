"""Predicts availability, latency and staleness, from the ring and from the links' delays."""
