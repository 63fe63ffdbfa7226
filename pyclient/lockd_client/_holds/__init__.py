"""This package has the state of lock and session objects, and the flows that acquire and release their holds."""
