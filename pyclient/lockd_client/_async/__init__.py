"""The parts of the asyncio client that do I/O."""
