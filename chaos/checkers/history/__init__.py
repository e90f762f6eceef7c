"""Checks operation histories from any store: files that log clients' requests and responses."""
