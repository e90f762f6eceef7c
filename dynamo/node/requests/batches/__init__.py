"""Requests to one replica that arise together travel as one message."""
