"""Replication between regions (`docs/design/regions.md`)."""
