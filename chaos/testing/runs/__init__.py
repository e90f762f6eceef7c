"""Runs an application's test once on simulated nodes: on virtual time, or behind real ports."""
