"""Large collections: trees of immutable chunks, which are named by their hashes."""
