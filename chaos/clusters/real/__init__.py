"""Runs nodes as local processes, and manages their startup, disks and logs."""
