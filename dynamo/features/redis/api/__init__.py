"""Runs Redis commands as reads, updates and transactions."""
