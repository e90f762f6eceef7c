"""Faults as plain data: the table of their kinds, their effects, schedules and random choice."""
