"""Checkers: pure functions that determine what a recording proves about the store."""
