"""Deterministic simulation of clusters: real node code on a virtual clock, network and disks."""
