"""Runs experiments and checks their results."""
