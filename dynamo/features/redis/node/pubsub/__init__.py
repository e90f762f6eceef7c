"""Publish and subscribe: tracks the subscribers of each node, and routes messages to them."""
