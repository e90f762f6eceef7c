"""Faults as plain data: their kinds, effects, schedules and random generation."""
