"""Runs an application's test in the simulation, and searches for faults that make it fail."""
