"""Fills in the unit, default and range of each numeric setting that has a row in docs/reference/configuration.md."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lockd.config.validate import RANGES
from lockd.config.values import Compaction, HistoryLimits, Limits, Timing
from scripts.manual import DOCS

_UNITS = ("ms", "bytes", "entries")


@dataclass(frozen=True)
class Number:
    name: str
    default: int
    lowest: int
    highest: int

    def cells(self) -> list[str]:
        """Returns the first table cells: the field, its unit, its default and its range."""
        unit = next((unit for unit in _UNITS if self.name.endswith(f"_{unit}") or f"_{unit}_" in self.name), "number")
        return [f"`{self.name}`", unit, str(self.default), f"{self.lowest} to {self.highest}"]


def numbers() -> Iterator[Number]:
    defaults = {
        **{name: getattr(Timing(), name) for name in Timing.__slots__},
        **{f"compact_{name}": getattr(Compaction(), name) for name in Compaction.__slots__},
        **{f"history.{name}": getattr(HistoryLimits(), name) for name in HistoryLimits.__slots__},
        **{f"limits.{name}": getattr(Limits(), name) for name in Limits.__slots__},
    }
    for name, default in defaults.items():
        yield Number(name, default, *RANGES[name])


def pages() -> Iterator[tuple[Path, str]]:
    path = DOCS / "reference/configuration.md"
    text = path.read_text()
    for number in numbers():
        row = rf"(?m)^\| `{re.escape(number.name)}` \|([^|\n]*\|){{3}}"
        text = re.sub(row, f"| {' | '.join(number.cells())} |", text)
    yield path, text
