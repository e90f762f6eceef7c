"""Listening ports: dual-stack binding and error messages."""

import errno
import socket
from pathlib import Path

import pytest

from dynamo.errors import AddressUnavailable, StartupError
from dynamo.net.ports import bind_all, http_port, rpc_port
from dynamo.settings.schema import NodeConfig


def node(**settings):
    return NodeConfig(node_id="n1", data_dir=Path("data"), **settings)


@pytest.mark.slow  # it needs a kernel with IPv6
def test_ipv6_wildcard_accepts_ipv4_clients():
    (port,) = bind_all(socket.getaddrinfo("::", 0, type=socket.SOCK_STREAM))
    with port:
        port.listen()
        socket.create_connection(("127.0.0.1", port.getsockname()[1]), 10).close()


def test_port_in_use_error_names_setting():
    with socket.create_server(("127.0.0.1", 0)) as other:
        config = node(rpc_port=other.getsockname()[1])
        with pytest.raises(StartupError, match=r"another process.*\[node\] rpc_port"):
            rpc_port(config).require_free()


@pytest.mark.parametrize(
    ("error", "setting"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "http_host"),
        (OSError(errno.EADDRNOTAVAIL, "no such address"), "advertise_host"),
        (OSError(errno.EACCES, "Permission denied"), "http_port"),
        (OSError(errno.EINVAL, "Invalid argument"), "http_host"),
    ],
)
def test_listen_error_names_setting(error, setting):
    assert setting in str(http_port(node()).explain_listen_error(error))


@pytest.mark.parametrize(
    ("error", "may_appear"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), True),
        (socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution"), True),
        (OSError(errno.EADDRNOTAVAIL, "no such address"), True),
        (OSError(errno.EADDRINUSE, "Address already in use"), False),
        (OSError(errno.EACCES, "Permission denied"), False),
    ],
)
def test_missing_address_is_distinguished_from_other_errors(error, may_appear):
    explained = http_port(node()).explain_listen_error(error)
    assert isinstance(explained, AddressUnavailable) == may_appear
