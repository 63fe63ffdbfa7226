"""Implements `lockd completion`, which prints or installs a shell's completion script."""

import os
from pathlib import Path

import click

from lockd.cli import exits
from lockd.cli.completion.shells import SCRIPTS
from lockd.cli.output.terminal import print_stderr
from lockd.cli.output.text import shell_word
from lockd.escape import escaped


@click.command("completion", short_help="Set up shell completion.")
@click.argument("shell", required=False, type=click.Choice(list(SCRIPTS)))
@click.option("--install", is_flag=True, help="Install the script for the current user.")
def completion_command(shell: str | None, install: bool) -> None:
    """Print the script with which SHELL (bash, zsh or fish) completes commands, options and the names of held locks.

    SHELL defaults to your login shell. Lock names come from the node that the command would connect to, if it responds
    within a second.

    \b
    Examples:
      lockd completion --install
      lockd completion bash > /etc/bash_completion.d/lockd
    """
    name = shell or os.path.basename(os.environ.get("SHELL", ""))
    if name not in SCRIPTS:
        raise click.UsageError(f"specify a shell: {', '.join(SCRIPTS)}")
    if not install:
        click.echo(SCRIPTS[name], nl=False)
        return
    try:
        path = _install(name)
    except OSError as error:
        exits.fail(f"{escaped(str(error.filename))}: {error.strerror}", exits.IO)
    print_stderr(f"Installed {escaped(str(path))}. Open a new shell to use it.")


def _install(shell: str) -> Path:
    """Writes the completion script to where the shell loads it from, and returns the path.

    zsh has no such directory, so a line that sources the script is added to .zshrc.
    """
    data = _folder("XDG_DATA_HOME", ".local/share")
    path = {
        "bash": data / "bash-completion/completions/lockd",
        "zsh": data / "lockd/completion.zsh",
        "fish": _folder("XDG_CONFIG_HOME", ".config") / "fish/completions/lockd.fish",
    }[shell]
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(SCRIPTS[shell])
    if shell == "zsh":
        _add_line(_folder("ZDOTDIR", "") / ".zshrc", f"source {shell_word(str(path))}")
    return path


def _folder(variable: str, otherwise: str) -> Path:
    return Path(os.environ.get(variable) or Path.home() / otherwise)


def _add_line(path: Path, line: str) -> None:
    text = path.read_text() if path.exists() else ""
    if line not in text.splitlines():
        with path.open("a") as file:
            file.write(f"{'' if not text or text.endswith(chr(10)) else chr(10)}{line}\n")
