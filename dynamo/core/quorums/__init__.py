"""Quorums: how many replies a request needs, and whether it has received them."""
