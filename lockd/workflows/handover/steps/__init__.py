"""The steps of a handover, one module for each."""
