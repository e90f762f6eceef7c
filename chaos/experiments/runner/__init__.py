"""Runs experiments and judges them."""
