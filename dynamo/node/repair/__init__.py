"""Repairs single copies: hinted handoff and scrubbing."""
