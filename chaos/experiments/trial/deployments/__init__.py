"""What a trial can run against; `deployment.py` has the interface."""
