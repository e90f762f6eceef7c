"""The client's side of a watch: its events, what it has reported, and reconnection."""
