"""What the sample HAProxy does when one side of a connection closes. A socket plays the node."""

import ctypes
import re
import shutil
import socket
import ssl
import struct
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from threading import Thread

import pytest

from dynamo.commands.samples import read_sample
from dynamo.tls.authority import CertificateAuthority
from tests.support.http_proxies import PROXIES
from tests.support.processes import START_S_MAX, free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.linux]

SO_ATTACH_FILTER = 26
SO_DETACH_FILTER = 27
BPF_RETURN = 6
REQUEST = b"DELETE /buckets/b/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n"
RESPONSE = b"HTTP/1.1 204 No Content\r\n\r\n"


def connect(port):
    deadline_s = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline_s:
        with suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", port), START_S_MAX)
        time.sleep(0.05)
    pytest.fail("HAProxy did not start")


def config_without_checks(home, port, sample_port, mode):
    if mode == "by-key":
        text, _ = PROXIES["haproxy-by-key"](home, port)
        text = re.sub(r"deny unless .*", "deny if TRUE", text)  # no placement requests
        text = re.sub(r"server n[23].*", "", text)
    else:
        text = read_sample("haproxy.cfg")
        text = text.replace("global\n", "global\n    maxconn 20\n    nbthread 1\n")
        text = text.replace("mode tcp", f"mode {mode}")
        if mode == "http":  # as the manual advises for clients that half-close
            text = text.replace("option abortonclose", "no option abortonclose")
            text = text.replace("defaults\n", "defaults\n    no option abortonclose\n")
        text = text.replace(f"bind :{sample_port}", f"bind 127.0.0.1:{port}")
        text = re.sub(r"bind :\d+", "disabled", text)
    return re.sub(r"(?m)^ +(user|group) .*| check$| track .*", "", text)


def with_tls(text, home):
    """The configuration with TLS on both sides, and the client's and the node's TLS context."""
    CertificateAuthority(home, "test", datetime.now(UTC)).issue("n1", [])
    text = re.sub(r"bind 127\S+", rf"\g<0> ssl crt {home}/n1/node.pem", text)
    text = re.sub(r"server n1 \S+", rf"\g<0> ssl ca-file {home}/ca.pem", text)
    node_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    node_tls.load_cert_chain(home / "n1/node.pem")
    return text, ssl.create_default_context(cafile=home / "ca.pem"), node_tls


@contextmanager
def proxied_connection(home, sample_port, mode="tcp", *, has_tls=False):
    """Yield the client's and the node's socket, after the node has received one request."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(START_S_MAX)
        port = free_base_port(1)
        text = config_without_checks(home, port, sample_port, mode)
        text = re.sub(r"10\.0\.0\.\d:\d+", f"127.0.0.1:{listener.getsockname()[1]}", text)
        if has_tls:
            text, client_tls, node_tls = with_tls(text, home)
        config = home / "haproxy.cfg"
        config.write_text(text)
        program = shutil.which("haproxy") or "/usr/sbin/haproxy"
        process = stack.enter_context(subprocess.Popen([program, "-db", "-f", config]))
        stack.callback(process.kill)
        client = stack.enter_context(connect(port))
        if has_tls:
            client = stack.enter_context(
                client_tls.wrap_socket(client, server_hostname="localhost")
            )
        client.sendall(REQUEST)
        node = stack.enter_context(listener.accept()[0])
        node.settimeout(START_S_MAX)
        if has_tls:
            node = stack.enter_context(node_tls.wrap_socket(node, server_side=True))
        assert node.recv(1000).startswith(b"DELETE")
        yield client, node


@contextmanager
def dropping_packets(receiver):
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    pointer = struct.pack("HP", 1, ctypes.addressof(program))
    receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, pointer)
    yield
    receiver.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


@pytest.mark.parametrize("sample_port", [8098, 6379])
def test_abandoned_write_is_not_delivered_after_an_outage(tmp_path, sample_port):
    with proxied_connection(tmp_path, sample_port) as (client, node):
        with dropping_packets(node):
            client.sendall(REQUEST)
            time.sleep(0.1)
            client.close()
            time.sleep(1)
        node.settimeout(1.5)  # longer than the pause before the next retransmission
        with pytest.raises((TimeoutError, ConnectionResetError)):
            node.recv(1000)


@pytest.mark.parametrize("is_reset", [True, False])
def test_abandoned_write_is_not_delivered_on_a_shared_connection(tmp_path, is_reset):
    with proxied_connection(tmp_path, 8098, "by-key", has_tls=True) as (client, node):
        node.sendall(RESPONSE)
        assert client.recv(1000).startswith(b"HTTP/1.1 204")
        client.sendall(REQUEST)
        assert node.recv(1000).startswith(b"DELETE"), "the connection is reused"
        node.sendall(RESPONSE)
        assert client.recv(1000).startswith(b"HTTP/1.1 204")
        with dropping_packets(node):
            client.sendall(REQUEST)
            time.sleep(0.1)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
            client.close()
            time.sleep(1)
        node.settimeout(1.5)
        with suppress(TimeoutError, ConnectionResetError):
            assert node.recv(1000) == b""


def test_slow_client_receives_the_whole_response_after_the_node_closes(tmp_path):
    response = bytes(2**20)
    with proxied_connection(tmp_path, 8098) as (client, node):

        def respond():
            node.sendall(response)
            node.close()

        responder = Thread(target=respond)
        responder.start()
        time.sleep(0.3)
        with client.makefile("rb") as stream:
            assert len(stream.read()) == len(response)
        responder.join()


def test_half_closed_client_gets_its_response_in_http_mode(tmp_path):
    with proxied_connection(tmp_path, 8098, "http") as (client, node):
        client.shutdown(socket.SHUT_WR)
        time.sleep(0.1)
        node.sendall(RESPONSE)
        assert client.recv(1000).startswith(b"HTTP/1.1 204")


def test_half_close_resets_the_node_connection_in_tcp_mode(tmp_path):
    with proxied_connection(tmp_path, 8098) as (client, node):
        client.shutdown(socket.SHUT_WR)
        with pytest.raises(ConnectionResetError):
            node.recv(1000)
        assert client.recv(1000) == b""
