"""Builds the parts of a node, and connects the Dynamo paper's parts with the extensions."""
