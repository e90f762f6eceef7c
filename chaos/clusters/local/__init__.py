"""Helpers for the machine that runs the lab: free ports, files, installed packages, polling."""
