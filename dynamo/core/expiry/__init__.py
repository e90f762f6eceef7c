"""Expiry: the TTL that a write asks for, and the times at which values then end."""
