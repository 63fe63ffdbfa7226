"""This package has the parts of the asyncio client that do I/O."""
