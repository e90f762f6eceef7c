"""The data of a node, and what it notes about their changes."""
