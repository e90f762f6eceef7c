"""Dumps: what one holds, its file format, and what a restore makes of it."""
