"""Moves data over links of any speed: congestion windows, and transfers in resumable pieces."""
