"""The route of a watch, and the rendering of its events."""
