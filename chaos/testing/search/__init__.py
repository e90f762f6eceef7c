"""Chooses the runs of an application's test, to find faults that make it fail, and reports."""
