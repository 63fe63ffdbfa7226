"""Defines the hooks that schemathesis loads through schemathesis.toml."""

from typing import Any

import schemathesis


@schemathesis.hook
def before_call(context: Any, case: Any, _kwargs: Any) -> None:
    """Keeps generated requests from waiting for a lock, because nothing in the run would ever release it."""
    if isinstance(case.body, dict) and "waitMs" in case.body:
        case.body["waitMs"] = 0
