"""The built-in relay: a pure Python server that implements Toxiproxy's HTTP API."""
