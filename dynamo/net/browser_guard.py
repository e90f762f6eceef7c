"""Refuses cross-site requests from browsers (CSRF and DNS rebinding). Pure.

A visitor's browser can reach the nodes in its network, and any page can make it send requests.
Browsers add headers that a page cannot forge:

    Sec-Fetch-Site   whether the page is of the same site as the request's target. Over plain HTTP
                     browsers send it only to their own machine
    Origin, Referer  the site of the page; it must be the request's target
    Host             the target's host name. The owner of a page can let its name resolve to this
                     machine (DNS rebinding), and the other headers look right then

Clients other than browsers send only `Host`. A node that requires logins and listens beyond
loopback accepts any name, since a browser sends no credentials to a name that was rebound.
"""

import ipaddress
from collections.abc import Mapping
from functools import lru_cache
from typing import Final
from urllib.parse import SplitResult, urlsplit

from dynamo.settings.schema import NodeConfig

Headers = Mapping[str, str]

_OWN_PAGE: Final = "same-origin"
_NO_PAGE: Final = "none"
"""The value of `Sec-Fetch-Site` when the user typed the address or chose a bookmark."""

_PORTS: Final = {"http": 80, "https": 443}

_HOST_CHARS_MAX: Final = 300
"""A longer `Host` header is refused without being cached. Real names have up to 253 characters."""

_UNKNOWN_HOST: Final = (
    "Host must be an IP address, localhost, or a name listed in the node's http_names setting"
)


def allowed_hosts_of(config: NodeConfig) -> frozenset[str] | None:
    """The names that `Host` may have; None if it is not checked."""
    is_local = _normalize_host(config.http_host) == "localhost" or _is_loopback(config.http_host)
    if config.logins == "required" and not is_local:
        return None
    names = ("localhost", config.http_host, config.advertise_host, *config.http_names)
    return frozenset(_normalize_host(name) for name in names if name)


def refusal_reason(headers: Headers, hosts: frozenset[str] | None) -> str | None:
    """Why a request is refused; None if it is not.

    Args:
        headers: of the request.
        hosts: from `allowed_hosts_of`.
    """
    host = headers.get("Host", "")
    site = headers.get("Sec-Fetch-Site", _NO_PAGE)
    if site not in (_OWN_PAGE, _NO_PAGE):
        return _other_site("Sec-Fetch-Site")
    # `same-origin` is trusted without comparing hosts, since a proxy may have rewritten `Host`.
    if site != _OWN_PAGE:
        for name in ("Origin", "Referer"):
            page = headers.get(name)
            if page is not None and not _matches_host(page, host):
                return _other_site(name)
    return host_refusal_reason(headers, hosts)


def host_refusal_reason(headers: Headers, hosts: frozenset[str] | None) -> str | None:
    """Why a request is refused for its `Host` header; None if it is not.

    This part of `refusal_reason` also applies to requests from an allowed origin.
    """
    host = headers.get("Host", "")
    if hosts is not None and host and not _is_known(host, hosts):
        return _UNKNOWN_HOST
    return None


def _other_site(header: str) -> str:
    return (
        f"cross-site requests are not allowed: {header} shows that this request came from a"
        " different site"
    )


def _matches_host(page: str, host: str) -> bool:
    """Whether the URL of a page, or its origin, has the host and port of `Host`.

    The scheme may differ, because a proxy may accept HTTPS and forward over HTTP.
    """
    try:
        there = urlsplit(page)
        here = urlsplit(f"{there.scheme}://{host}")
        return (
            there.scheme in _PORTS
            and bool(there.hostname)
            and _host_and_port(there) == _host_and_port(here)
        )
    except ValueError:
        return False


def _host_and_port(url: SplitResult) -> tuple[str, int]:
    return _normalize_host(url.hostname or ""), url.port or _PORTS[url.scheme]


def _is_known(host: str, hosts: frozenset[str]) -> bool:
    return len(host) <= _HOST_CHARS_MAX and _is_known_cached(host, hosts)


@lru_cache(maxsize=256)
def _is_known_cached(host: str, hosts: frozenset[str]) -> bool:
    try:
        asked = urlsplit(f"//{host}")
        _ = asked.port  # raises ValueError for two hosts in one header
    except ValueError:
        return False
    name = asked.hostname or ""
    return _normalize_host(name) in hosts or _parse_ip_address(name) is not None


def _normalize_host(name: str) -> str:
    """A host name for comparison: lower case, without the final dot of the root."""
    return name.lower().removesuffix(".")


def _parse_ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _is_loopback(host: str) -> bool:
    address = _parse_ip_address(host)
    return address is not None and address.is_loopback
