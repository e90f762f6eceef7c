"""One trial: its plan, its cluster, its load and its faults."""
