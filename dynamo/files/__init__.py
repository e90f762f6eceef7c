"""Reads the text files that users give to commands, and writes files that hold secrets."""
