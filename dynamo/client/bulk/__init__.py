"""Requests for many keys of one bucket."""
