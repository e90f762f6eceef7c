"""Searches for the faults that break an application's test, on the simulation."""
