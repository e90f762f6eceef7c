"""Adapts the HAProxy samples to the nodes and ports of a prepared cluster."""

import re

from dynamo.commands.prepare.site import PORTS, PreparedCluster
from dynamo.commands.samples import read_sample


def render_haproxy_config(site: PreparedCluster) -> str:
    """The HAProxy sample, with each server line for n1 repeated for every node."""
    ports = {str(default): site.fixed[port] for port, default in PORTS.items()}
    has_ipv6 = any(":" in host for host in site.balancers)
    sample = "haproxy-by-key.cfg" if site.route_by_key else "haproxy.cfg"
    text = read_sample(sample)
    text = re.sub(r"(?<=[: ])(8098|6379)\b", lambda port: str(ports[port[0]]), text)
    text = re.sub(r"bind :(\d+)", r"bind :::\1 v4v6" if has_ipv6 else r"\g<0>", text)
    text = re.sub(r" +server n[23].*\n", "", text)

    def for_all(line: re.Match[str]) -> str:
        start, port, end = line.groups()
        lines = []
        for process in site.members:
            options = end.replace("n1", process.node_id)
            if process.number > 1:  # `default-server` has the first process's health check port
                check_port = process.address(site.fixed["http_port"]).port
                options = options.replace(" check", f" check port {check_port}", 1)
            server = start.replace("n1", process.node_id)
            lines.append(f"{server}{process.address(int(port))}{options}")
        return "".join(lines)

    return re.sub(r"( +server n1\S* )10\.0\.0\.1:(\d+)(.*\n)", for_all, text)
