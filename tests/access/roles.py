"""The table of roles in docs/security.md, made from the one by which the code judges.

`python -m tests.access.roles` writes it.
"""

import re
from collections.abc import Iterator

from lockd.access.rules import RULES
from lockd.machine import commands as c
from lockd.machine.commands import Role
from tests.cli.command import ROOT

DOCS = ROOT / "docs" / "security.md"
HEAD = "<!-- The table is written by `python -m tests.access.roles`. -->\n\n| role | may call |\n| --- | --- |\n"

NAMES: dict[type, str] = {
    c.Acquire: "Lock",
    c.Release: "Unlock",
    c.ListHolds: "List",
    c.CreateCredential: "CreateToken",
    c.ListCredentials: "ListTokens",
    c.RevokeCredential: "RevokeToken",
    c.SetQuota: "SetQuota, RemoveQuota",
}
"""Of calls, where they are not those of the commands."""

ANSWERED_BY_A_NODE = ["ListAwaited", "ListSessions", "History", "Watch", "Status"]
"""Whoever is known may call them."""

OF_OPERATORS = ["Transfer", "Backup"]
"""Without prefixes. They are no commands of the log."""

BREAKS = "Unlock with `force`, which breaks the holds of others"


def calls(role: Role, *, everywhere: bool = False) -> list[str]:
    """Those that take this role, and no less. everywhere: that also take a caller without prefixes."""
    found = [
        NAMES.get(command, command.__name__)
        for command, rule in RULES.items()
        if (rule.role, rule.unrestricted_only) == (role, everywhere)
    ]
    return found + (ANSWERED_BY_A_NODE if role is Role.READ else [])


def rows() -> Iterator[str]:
    yield f"| `read` | {', '.join(calls(Role.READ))} |\n"
    yield f"| `lock` | the same, and {', '.join(calls(Role.LOCK))} |\n"
    more = ", ".join([*calls(Role.ADMIN, everywhere=True), *OF_OPERATORS])
    yield f"| `admin` | the same, and {', '.join([*calls(Role.ADMIN), BREAKS])}; without prefixes also {more} |\n"


def table() -> str:
    return HEAD + "".join(rows())


def written(page: str) -> str:
    """The page with the table as it has to be."""
    return re.sub(re.escape(HEAD) + r"(\|.*\n)*", lambda _: table(), page)


if __name__ == "__main__":
    DOCS.write_text(written(DOCS.read_text()))
