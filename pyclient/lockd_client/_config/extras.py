"""How to install what some modules need beside grpcio and protobuf."""


def install(extra: str) -> str:
    """The command. It names what brought this client, lockd-client or lockd: pip knows that one without an index."""
    from importlib.metadata import Distribution

    names = ("lockd-client", "lockd")
    brought_by = next((name for name in names if any(Distribution.discover(name=name))), names[0])
    return f"pip install '{brought_by}[{extra}]'"
