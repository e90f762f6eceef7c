"""Publish and subscribe: who has subscribed on which node, and the way of a message there."""
