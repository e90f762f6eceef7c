"""The experiments, a file each; `catalogue/index.py` lists them."""
