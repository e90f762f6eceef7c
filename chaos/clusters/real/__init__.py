"""Nodes as processes of this machine: their start, their disks and their logs."""
