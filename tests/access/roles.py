"""Generates the table of roles in docs/security.md from the access rules. Run `python -m tests.access.roles`."""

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
"""These commands have RPCs with a different name."""

ANSWERED_BY_A_NODE = [
    "ListAwaited",
    "Search",
    "ListSessions",
    "History",
    "Report",
    "Timeline",
    "Blockers",
    "Activity",
    "Watch",
    "Status",
    "Diagnose",
]
"""Every authenticated caller may make these calls, which do not go through the log."""

OF_OPERATORS = ["Transfer", "Backup"]
"""These calls require an unrestricted admin, and do not go through the log."""

BREAKS = "Unlock with `force`, which breaks the holds of others"


def calls(role: Role, *, everywhere: bool = False) -> list[str]:
    """Returns the calls that require exactly this role. `everywhere` selects those that also require an unrestricted
    caller.
    """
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
    """Returns the page with its table of roles regenerated."""
    return re.sub(re.escape(HEAD) + r"(\|.*\n)*", lambda _: table(), page)


if __name__ == "__main__":
    DOCS.write_text(written(DOCS.read_text()))
