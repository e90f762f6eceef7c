"""Sockets: binding ports, accepting connections, writing to them, and the limit of open files."""
