"""Atomic updates of several keys in consistent buckets (docs/http/transactions.md)."""
