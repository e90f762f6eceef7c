"""The HTTP/1.1 server: connections, reading requests with httptools, sending answers."""
