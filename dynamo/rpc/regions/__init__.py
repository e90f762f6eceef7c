"""Connections between regions: their handshake, and their TLS."""
