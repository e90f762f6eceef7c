"""The stages of joining concurrent versions of a data type; `../join.py` lists them in order."""
