"""Judges a cluster's health from the status of its nodes."""
