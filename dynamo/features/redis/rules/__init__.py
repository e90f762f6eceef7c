"""Translates Redis commands of clients and scripts into operations on keys, and replies."""
