"""Requests on large collections: their chunks, their reads, and work that takes many turns."""
