"""An example shop that keeps all of its state in the cluster. Start reading at `api.py`."""
