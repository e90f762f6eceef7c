"""Checks histories of any store: files that log what clients asked and were told."""
