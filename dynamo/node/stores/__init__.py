"""A node's stored data, and the tracking of changes to it."""
