"""Implements `lockd certs`, which creates the CA, certificates and secrets that cluster.yml refers to."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.groups import OrderedGroup
from lockd.cli.output.text import shell_word
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd.pki.issuing import FileResult, PairPaths

_CA_CERTIFICATE = "ca.crt"
_DAYS_MAX = 3650
_ID_MAX = 2**31  # A copy of validate.ID_MAX. Importing that would load YAML for every command.

_ca_option = click.option(
    "--ca", type=click.Path(path_type=Path), metavar="DIR", help="Directory of the CA's ca.crt and ca.key."
)
_cluster_option = click.option(
    "--cluster",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Cluster file, whose tls section names the files.",
)


def _out_option(default: str) -> Callable[[Any], Any]:
    return click.option(
        "--out", type=click.Path(path_type=Path), metavar="DIR", help=f"Output directory. Default: {default}."
    )


_renew_option = click.option("--renew", is_flag=True, help="Replace the existing certificate and key.")


def _days_option(default: int) -> Callable[[Any], Any]:
    return click.option(
        "--days",
        type=click.IntRange(1, _DAYS_MAX),
        default=default,
        show_default=True,
        metavar="N",
        help="Validity in days. A certificate never outlasts its CA.",
    )


@click.group("certs", cls=OrderedGroup, short_help="Create certificates and secrets.")
def certs_command() -> None:
    """Create the certificates and secrets of a cluster, with its own certificate authority (CA).

    \b
    lockd certs init --cluster cluster.yml    every file that cluster.yml names
    lockd certs node --cluster cluster.yml --id 2 --renew
    lockd certs client ci --cluster cluster.yml --out .

    Existing files are overwritten only with --renew. Keys and secrets are never printed, and only you can read their
    files.
    """


@certs_command.command("init", short_help="Create a cluster's missing certificates and secrets.")
@click.argument("folder", type=click.Path(path_type=Path), metavar="[DIR]", required=False)
@_cluster_option
def init_command(folder: Path | None, cluster: Path | None) -> None:
    """Create the files that cluster.yml names and that do not exist yet.

    These are the CA certificate (tls.ca) and its key, a certificate and key for every node, the peer secret, and the
    secret of each access token that has a file. With DIR instead of --cluster, create only a CA in that directory.

    \b
    Examples:
      lockd certs init --cluster cluster.yml
      lockd certs init /etc/lockd/pki
    """
    if (folder is None) == (cluster is None):
        raise click.UsageError("pass either --cluster FILE or a directory")
    with _reporting_errors():
        if cluster is not None:
            from lockd.config.generate import ClusterCertificates

            certificates = ClusterCertificates(cluster)
            _print_written(certificates.make_missing())
            if problems := certificates.errors():
                exits.fail("\n".join(map(escaped, problems)), exits.CONFIG)
        elif folder is not None:
            from lockd.pki.issuing import PairPaths, create_ca

            _print_written(create_ca(PairPaths.of_ca(folder / _CA_CERTIFICATE)))


@certs_command.command("node", short_help="Create or renew a node's certificate.")
@_cluster_option
@_ca_option
@click.option("--id", type=click.IntRange(1, _ID_MAX), metavar="N", required=True, help="The node's ID in cluster.yml.")
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Host name or address of the node. Repeatable.")
@_out_option("the paths in cluster.yml, or the CA's directory")
@_days_option(825)
@_renew_option
def node_command(
    cluster: Path | None, ca: Path | None, id: int, hosts: tuple[str, ...], out: Path | None, days: int, renew: bool
) -> None:
    """Create a certificate and key for a node.

    With --cluster, they are written to the paths in cluster.yml. The certificate covers the node's host, and --host
    adds more names. With --ca, the files are node-N.crt and node-N.key.

    With --renew, the certificate keeps the names of the old one, unless --host gives a new list. A running node picks
    up a renewed certificate automatically.

    \b
    Examples:
      lockd certs node --cluster cluster.yml --id 2 --renew
      lockd certs node --ca pki --id 4 --host db4 --host 10.0.0.4
    """
    from lockd.config.generate import ClusterCertificates
    from lockd.config.validate import check_host
    from lockd.pki.issuing import PairPaths, hosts_in, issue_node
    from lockd.pki.names import canonical_host

    with _reporting_errors():
        ca_paths = _ca_paths(cluster, ca)
        if cluster is not None:
            usual, own = ClusterCertificates(cluster).node(id)
        else:
            usual, own = PairPaths.named(ca_paths.cert.parent, f"node-{id}"), ()
        paths = usual if out is None else PairPaths(out / usual.cert.name, out / usual.key.name)
        old = (hosts_in(paths.cert) or hosts_in(usual.cert)) if renew else []
        for host in (*own, *hosts):
            check_host("--host", host, "")
        unlisted = [host for host in old if host not in map(canonical_host, (*own, *hosts))]
        kept = [] if hosts else unlisted
        names = tuple(dict.fromkeys((*own, *hosts, *kept)))
        if not names:
            raise click.UsageError("pass each of the node's names and addresses with --host HOST")
        _print_written(issue_node(ca_paths, paths, id, names, days=days, renew=renew))
        if kept:
            click.echo(f"lockd: kept these names of the old certificate: {escaped(', '.join(kept))}", err=True)
        elif unlisted:
            options = escaped(" ".join(f"--host {shell_word(host)}" for host in unlisted))
            click.echo(
                f"lockd: warning: dropped these names of the old certificate: {escaped(', '.join(unlisted))}. "
                f"To keep them, repeat the command and add: {options}",
                err=True,
            )


@certs_command.command("client", short_help="Create or renew a client certificate.")
@click.argument("name")
@_cluster_option
@_ca_option
@_out_option("the CA's directory")
@_days_option(365)
@_renew_option
def client_command(name: str, cluster: Path | None, ca: Path | None, out: Path | None, days: int, renew: bool) -> None:
    """Create a certificate and key for the client identity NAME, as client-NAME.crt and client-NAME.key.

    To give NAME a role, add an entry to auth.certificates in cluster.yml.

    \b
    Examples:
      lockd certs client backup --cluster cluster.yml --out .
      lockd certs client ci --ca pki --days 30
    """
    from lockd.config.security import NAME, NAME_RULE
    from lockd.pki.issuing import PairPaths, issue_client

    if not NAME.fullmatch(name):
        exits.fail(f"NAME: {name!r} is not {NAME_RULE}", exits.DATA)
    with _reporting_errors():
        ca_paths = _ca_paths(cluster, ca)
        paths = PairPaths.named(ca_paths.cert.parent if out is None else out, f"client-{name}")
        _print_written(issue_client(ca_paths, paths, name, days=days, renew=renew))


def _ca_paths(cluster: Path | None, ca: Path | None) -> PairPaths:
    """Returns the paths of the CA's certificate and key, from either --cluster or --ca."""
    from lockd.config.generate import ClusterCertificates
    from lockd.pki.issuing import PairPaths

    if ca is not None and cluster is None:
        return PairPaths.of_ca(ca / _CA_CERTIFICATE)
    if cluster is not None and ca is None:
        return ClusterCertificates(cluster).ca_paths()
    raise click.UsageError("pass either --cluster FILE or --ca DIR")


def _print_written(written: Iterable[FileResult]) -> None:
    for each in written:
        note = f" ({each.note})" if each.note else ""
        click.echo(f"{each.done:<10}  {escaped(str(each.path))}{note}")


@contextmanager
def _reporting_errors() -> Iterator[None]:
    """Turns configuration and certificate errors into a message and exit code 78."""
    from lockd.config import ConfigError
    from lockd.pki.x509 import CannotIssue

    try:
        yield
    except (ConfigError, CannotIssue) as error:
        exits.fail(escaped(str(error)), exits.CONFIG)
