"""What a trial can run against; `store.py` has the interface."""
