"""Queries the status of a cluster's nodes, and follows it from one command to the next."""
