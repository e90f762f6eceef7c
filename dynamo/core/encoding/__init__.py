"""The bytes of values, clocks and contexts: on disk, between nodes, and for clients."""
