"""Tells users how to install the optional dependencies that some modules need."""


def install(extra: str) -> str:
    """Returns the pip command that installs an extra.

    It names the distribution that is installed, lockd-client or lockd, because pip can resolve that one without an
    index.
    """
    from importlib.metadata import Distribution

    names = ("lockd-client", "lockd")
    brought_by = next((name for name in names if any(Distribution.discover(name=name))), names[0])
    return f"pip install '{brought_by}[{extra}]'"
