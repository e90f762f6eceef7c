"""A cluster of real node processes, in which faults are injected and healed one at a time."""
