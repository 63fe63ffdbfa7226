"""Simulates whole clusters deterministically, with faults. See docs/internals/simulation.md."""
