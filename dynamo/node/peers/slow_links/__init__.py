"""Calls to peers over links that are slow or suspected to be (`docs/design/slow-links.md`)."""
