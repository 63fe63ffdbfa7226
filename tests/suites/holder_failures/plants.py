"""Defines faults that are planted in the supervising processes, to show that the matrix finds them."""

from typing import NamedTuple


class Plant(NamedTuple):
    """The Python statements that plant one fault in `lockd run`, and in the runner of a workflow service."""

    in_run: str
    in_runner: str


_NO_DEADLINE = "from lockd.supervision.child import Child; Child.enforce = lambda *_: 0.1"

PLANTS = {
    "no-deadline": Plant(_NO_DEADLINE, _NO_DEADLINE),
    "trusts-exit-code": Plant(
        "from lockd.run import outcome; outcome._unfinished = lambda _: (0, '')",
        "from lockd.supervision.runner import _Runner; _Runner._interruption = property(lambda _: '', lambda *_: None)",
    ),
}


def python_arguments(plant: str | None, *, is_service: bool) -> list[str]:
    """Returns the arguments that make Python run `lockd`, with the named fault if there is one."""
    module = "tests.workflows.short_ttl" if is_service else "lockd"
    if plant is None:
        return ["-m", module]
    statements = PLANTS[plant].in_run
    if is_service:
        start = f"{PLANTS[plant].in_runner}; main()"
        statements = (
            f"from lockd.workflows import subprocesses as s; s._SUPERVISOR = s._SUPERVISOR.replace('main()', {start!r})"
        )
    return ["-c", f"{statements}; import runpy; runpy.run_module({module!r}, run_name='__main__')"]
