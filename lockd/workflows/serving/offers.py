"""Re-exports a function that has moved to main.py."""

from lockd.workflows.serving.main import event_service as events

__all__ = ["events"]
