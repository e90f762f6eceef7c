"""Watches, which stream the current and later states of keys (`docs/design/watches.md`)."""
