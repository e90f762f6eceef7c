"""A proxy for each directed link between real nodes, served by Toxiproxy or the relay."""
