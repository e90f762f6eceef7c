"""Quorums: what a request asks for, and when its replies are enough."""
