"""Carries the chunks of large collections between nodes, frees them, and repairs them."""
