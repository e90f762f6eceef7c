"""Clusters for fault injection, with a common interface for real and simulated nodes."""
