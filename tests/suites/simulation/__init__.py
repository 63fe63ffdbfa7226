"""Simulates whole clusters deterministically, with faults. See docs/simulation.md."""
