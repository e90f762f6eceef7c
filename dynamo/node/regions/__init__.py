"""The link to other regions, and what crosses it (`docs/design/regions.md`)."""
