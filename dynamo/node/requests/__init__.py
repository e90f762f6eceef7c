"""Coordinates client reads and writes."""
