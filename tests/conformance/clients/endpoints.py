"""Endpoints that misbehave: a proxy that can lose a response, a closed port and a frozen node."""

import socket
import threading
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

_FRAMING = ("connection", "content-length", "transfer-encoding")


class Proxy(ThreadingHTTPServer):
    """Forwards requests to one node, and records their paths."""

    def __init__(self, node_url):
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.node_address = node_url.removeprefix("http://")
        self.paths = []
        self.loses_next_write = False


class _Forwarder(BaseHTTPRequestHandler):
    def forward(self):
        proxy = self.server
        proxy.paths.append(self.path)
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        with closing(HTTPConnection(proxy.node_address, timeout=30)) as node:
            node.request(self.command, self.path, body or None, dict(self.headers))
            response = node.getresponse()
            content = response.read()
        if self.command != "GET" and proxy.loses_next_write:
            proxy.loses_next_write = False
            return
        self.send_response_only(response.status)
        for name, text in response.getheaders():
            if name.lower() not in _FRAMING:
                self.send_header(name, text)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_DELETE = forward


@contextmanager
def running_proxy(node_url):
    with Proxy(node_url) as proxy:
        thread = threading.Thread(target=proxy.serve_forever)
        thread.start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            thread.join()


@contextmanager
def silent_port(*, accepts):
    """Yield the URL of a port that refuses connections, or accepts them and never responds."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if accepts:
            port.listen(128)
        yield f"http://127.0.0.1:{port.getsockname()[1]}"
