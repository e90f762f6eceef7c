"""Whole clusters of the real nodes on virtual time: a loop, a network and machines, from a seed."""
