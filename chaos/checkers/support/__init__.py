"""Helpers shared by several checkers."""
