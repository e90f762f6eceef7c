"""Retries writes whose outcome is unknown, with idempotency keys (docs/http/retries.md)."""
