"""A node's on-disk storage: objects, hints and the underlying engines."""
