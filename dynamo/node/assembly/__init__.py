"""Builds the parts of a node, and connects those of the paper with the extensions."""
