"""Operator commands and status reports for regions and shared buckets."""
