"""Data types: values whose siblings are joined when they are read, so no client resolves them."""
