"""Describes problems that a node detects in itself or in a peer, and that an operator has to correct."""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

UNDECIDED = "the nodes cannot decide which state is right"
"""Describes a divergence that an operator has to resolve."""


class ProblemKind(StrEnum):
    """The kinds of problems, as Status and the metrics name them."""

    FOREIGN_NODE = "foreign_node"
    DUPLICATE_NODE = "duplicate_node"
    ROLLED_BACK = "rolled_back"
    DIVERGED = "diverged"
    OLD_NODE = "old_node"


class Verdict(StrEnum):
    """Says which state is the wrong one after a divergence, as far as the node that reports it knows."""

    OUTVOTED = "outvoted"  # its own
    REJECTED = "rejected"  # its peer's
    UNDECIDED = "undecided"


class Problem(NamedTuple):
    """Describes one problem with one node. The message says what is wrong and what to do."""

    kind: ProblemKind
    node: int
    message: str
    verdict: Verdict | None = None


def name_nodes(nodes: Iterable[int]) -> str:
    """Returns "node 1" or "nodes 1, 2", for a message."""
    ids = sorted(set(nodes))
    return f"node{'s' if len(ids) > 1 else ''} {', '.join(map(str, ids))}"
