"""Shares a process's CPU time, send buffers and open streams fairly among its callers."""
