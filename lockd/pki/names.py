"""Defines the URIs by which a certificate's subject alternative names identify a node or a client."""

import ipaddress

NODE = "urn:lockd:node:"
CLIENT = "urn:lockd:client:"


def node_uri(id: int) -> str:
    """Returns the URI that identifies a cluster member in its certificate."""
    return f"{NODE}{id}"


def client_uri(name: str) -> str:
    """Returns the URI that identifies a client in its certificate."""
    return f"{CLIENT}{name}"


def identifies_node(id: int, host: str, uris: frozenset[str], hosts: frozenset[str]) -> bool:
    """Returns whether a certificate identifies node `id`, whose host in cluster.yml is `host`.

    `uris` and `hosts` (DNS names and IP addresses) are the certificate's subject alternative names. A certificate with
    lockd URIs identifies only the nodes that they name. Any other certificate identifies the nodes whose host it lists.
    """
    ours = [uri for uri in uris if uri.startswith((NODE, CLIENT))]
    return node_uri(id) in ours if ours else canonical_host(host) in {canonical_host(name) for name in hosts}


def canonical_host(host: str) -> str:
    """Returns the canonical form of a host name or IP address, because OpenSSL and Python write IPv6 differently.

    A zone such as `%eth0` is removed, since certificates do not contain one.
    """
    try:
        return str(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        return host.lower()


def is_ip(host: str) -> bool:
    """Returns whether `host` is an IPv4 or IPv6 address rather than a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
