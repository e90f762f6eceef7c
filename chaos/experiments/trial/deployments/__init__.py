"""The deployments that a trial can run against. `deployment.py` defines the interface."""
