"""Implements `lockd slots`, which sets, lists and removes the sizes of semaphores."""

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import visible_prefixes_with_note
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import cluster_options, output_option
from lockd.cli.output.hints import note_wildcard, see
from lockd.cli.output.terminal import print_json, print_stderr, print_table
from lockd.cli.params import NAME, SIZE, TEXT
from lockd.escape import escaped


@click.group("slots", cls=OrderedGroup, short_help="Manage the sizes of semaphores.")
def slots_command() -> None:
    """Manage the sizes of semaphores. A size limits the slots of one name for all callers, whatever --slots they pass.

    Changing a size requires the admin role for that name.

    \b
    lockd slots set gpu 6
    lockd slots list
    lockd slots remove gpu
    """


@slots_command.command("set", short_help="Set or change the size of a semaphore.")
@click.argument("name", type=NAME, shell_complete=candidates.semaphores)
@click.argument("size", type=SIZE)
@output_option
@cluster_options
def set_command(name: str, size: int, output: str, cluster: Cluster) -> None:
    """Give the semaphore NAME a SIZE of 1 to 4096 slots. It takes effect immediately, also for waiters.

    Holders keep their slots, so more than SIZE may stay held for a while. Waiters that need more than SIZE slots fail.
    To pause a semaphore, acquire its name with `lockd lock`.

    \b
    Example:
      lockd slots set gpu 6
    """
    note_wildcard(name)
    with connected(cluster) as client:
        previous = client.set_size(name, size)
        held = client.get(name, limit=1).slots_held
    if output == "json":
        print_json({"name": name, "size": size, "previous_size": previous or 0})
    if held > size:
        print_stderr(f"{held} slots of {escaped(name)} are held, which is more than its size. Their holders keep them.")


@slots_command.command("list", short_help="List the sizes and their usage.")
@click.argument("prefix", default="", type=TEXT, shell_complete=candidates.semaphores)
@output_option
@cluster_options
def list_command(prefix: str, output: str, cluster: Cluster) -> None:
    """List the semaphores that have a size, or those whose names begin with PREFIX. To see the holders of any
    semaphore, use `lockd list --mode slots`.
    """
    with connected(cluster) as client:
        sizes = [size for each in visible_prefixes_with_note(client, prefix) for size in client.list_sizes(each)]
    if output == "json":
        print_json({"sizes": sizes})
    elif sizes:
        rows = [(escaped(each.name), str(each.size), str(each.held), str(each.waiters)) for each in sizes]
        print_table(("NAME", "SIZE", "HELD", "WAITERS"), rows, flexible=("NAME",))
    else:
        print_stderr("no matching semaphore has a size" if prefix else "no semaphore has a size")
        note_wildcard(prefix, "slots list")


@slots_command.command("remove", short_help="Remove the size of a semaphore.")
@click.argument("name", type=NAME, shell_complete=candidates.semaphores)
@output_option
@cluster_options
def remove_command(name: str, output: str, cluster: Cluster) -> None:
    """Remove the size of the semaphore NAME. If it has none, the exit code is 1.

    Holders keep their slots. Each caller's own --slots applies from now on, and waiters that gave none fail.

    \b
    Example:
      lockd slots remove gpu
    """
    with connected(cluster) as client:
        previous = client.remove_size(name)
    if output == "json":
        print_json({"name": name, "size": 0, "previous_size": previous or 0})
    if not previous:
        exits.fail(f"{escaped(name)} has no size; {see('slots list')}", exits.ANSWER_IS_NO)
