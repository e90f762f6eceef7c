"""The experiments, one per file. `catalogue/index.py` lists them."""
