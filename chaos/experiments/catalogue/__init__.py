"""The experiments; `index.py` lists them."""
