"""Tools for testing applications under faults: pytest fixtures, the fault search and `exec`."""
