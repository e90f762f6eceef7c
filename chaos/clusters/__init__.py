"""Clusters that faults are injected into: one interface, for real and for simulated nodes."""
