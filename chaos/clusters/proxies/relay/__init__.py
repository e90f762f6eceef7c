"""The built-in relay: a server with Toxiproxy's HTTP API that needs nothing but Python."""
