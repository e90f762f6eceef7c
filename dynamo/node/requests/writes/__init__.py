"""Coordinates writes."""
