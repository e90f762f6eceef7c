"""Runs clients' Lua 5.1 scripts within time and memory limits. No other package uses `lupa`."""
