"""What can be broken, as plain data: the table of faults, schedules, drawing and shrinking."""
