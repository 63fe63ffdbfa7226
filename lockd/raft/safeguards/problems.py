"""Describes problems that a node detects in itself or in a peer, and that an operator has to correct."""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

UNDECIDED = "the nodes cannot decide which state is right"
"""The words that mark the message of a divergence that an operator has to resolve."""

REPAIR = "Repair node"
"""The words that mark the message of a node that knows that a peer's state is the wrong one."""


class ProblemKind(StrEnum):
    """The kinds of problems, as Status and the metrics name them."""

    FOREIGN_NODE = "foreign_node"
    DUPLICATE_NODE = "duplicate_node"
    ROLLED_BACK = "rolled_back"
    DIVERGED = "diverged"
    OLD_NODE = "old_node"


class Problem(NamedTuple):
    """Describes one problem with one node. The message says what is wrong and what to do."""

    kind: ProblemKind
    node: int
    message: str


def name_nodes(nodes: Iterable[int]) -> str:
    """Returns "node 1" or "nodes 1, 2", for a message."""
    ids = sorted(set(nodes))
    return f"node{'s' if len(ids) > 1 else ''} {', '.join(map(str, ids))}"
