"""Regions: which clusters are linked, and which buckets they share."""
