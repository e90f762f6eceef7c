"""Lists keys by asking enough nodes to cover the ring."""
