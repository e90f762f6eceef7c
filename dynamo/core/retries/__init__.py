"""Retryable writes: a ledger in consistent buckets, and cancelled attempts in ordinary ones."""
