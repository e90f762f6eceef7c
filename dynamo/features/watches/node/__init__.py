"""Tells a node of every stored change of the keys that it watches."""
