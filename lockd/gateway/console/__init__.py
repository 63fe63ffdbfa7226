"""Lists the pages of a node's web console. lockd.serving.http.console serves them, and has the shared files."""

from pathlib import Path

from lockd.serving.http.console import Console, Page

LOCKD = Console(
    "lockd",
    ("lockd list", "lockd explain NAME", "lockd report", "lockd doctor"),
    (
        Page("", "Overview", "overview"),
        Page("locks", "Locks", "locks"),
        Page("lock", "Lock", "lock", is_in_menu=False),
        Page("jobs", "Jobs", "jobs"),
        Page("report", "Report", "report"),
        Page("timeline", "Timeline", "timeline"),
        Page("sessions", "Sessions", "sessions"),
        Page("quotas", "Quotas", "quotas"),
        Page("tokens", "Tokens", "tokens"),
        Page("cluster", "Cluster", "cluster"),
    ),
    Path(__file__).parent,
)
