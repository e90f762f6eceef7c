"""The commands: one table, and a function for each row."""
