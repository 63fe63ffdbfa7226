"""Defines the web pages of the workflow services, which use the layout and scripts of lockd's own console."""

from pathlib import Path

from lockd.serving.http.console import Console, Page

_OWN = Path(__file__).with_name("console")

HANDOVERS = Console(
    "lockd handovers",
    ("lockd handover list", "lockd handover get ID"),
    (Page("", "Handovers", "handovers"), Page("handover", "Handover", "handover", is_in_menu=False)),
    _OWN,
)
EVENTS = Console(
    "lockd events",
    ("lockd event list", "lockd event get PROCESS ID"),
    (Page("", "Events", "events"), Page("job", "Job", "job", is_in_menu=False)),
    _OWN,
)
