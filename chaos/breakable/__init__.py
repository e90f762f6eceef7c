"""A cluster of real nodes that is broken and repaired one verb at a time."""
