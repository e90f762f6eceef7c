"""Follows the watched keys, and decides what each watch is sent."""
