"""Requests on large collections: their chunks, their reads, and work split over loop iterations."""
