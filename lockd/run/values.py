"""Parses the waits and signals that are given on a command line, or in the comment of a crontab's job."""

import signal

FOREVER = ("forever", "-1")


def parse_signal(text: str) -> signal.Signals:
    """Parses a signal as kill(1) does: by its name, with or without `SIG`, or by its number. Raises ValueError."""
    try:
        if text.isdecimal():
            return signal.Signals(int(text))
        return signal.Signals[f"SIG{text.upper().removeprefix('SIG')}"]
    except KeyError, ValueError:
        raise ValueError(f"{text!r} is not a signal, such as TERM, USR1 or 15") from None
