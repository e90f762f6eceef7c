"""The messages for pub/sub and blocking pops."""
