"""Runs the scripts of clients in Lua 5.1, as Redis has it, within bounds. Only this uses `lupa`."""
