"""Moves leadership away from a node with a slow disk, and to the node with the highest priority."""
