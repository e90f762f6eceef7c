"""Handles requests for this node's own copies and hints."""
