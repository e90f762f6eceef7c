"""Wakes the clients that wait in a blocking pop, on whichever node they are."""
