"""The chaos lab, which injects faults into real nodes and checks their effect on clients.

PYTEST_DONT_REWRITE: without this marker, pytest warns if the package was imported before pytest
started.
"""
