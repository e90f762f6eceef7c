"""The shared list: an example of watches, which the demo serves in two panes."""
