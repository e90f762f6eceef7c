"""Coordinates the reads and writes of clients."""
