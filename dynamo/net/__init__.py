"""Listening sockets: binding ports, accepting connections, and the limit of open files."""
