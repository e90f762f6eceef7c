"""The chaos lab: real nodes, real faults, and checkers that say what they cost.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before it started.
"""
