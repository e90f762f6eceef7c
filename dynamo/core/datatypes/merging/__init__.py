"""The steps of the join of concurrent versions; `../join.py` has their order."""
