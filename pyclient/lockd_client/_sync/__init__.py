"""The parts of the blocking client that do I/O."""
