"""Coordinates reads."""
