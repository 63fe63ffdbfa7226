"""This package has the parts of the blocking client that do I/O."""
