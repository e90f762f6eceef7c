"""Finds or installs the Toxiproxy server, starts it, and calls its API."""
