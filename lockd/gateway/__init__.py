"""Defines what a node offers over HTTP: its JSON API, its web console and the APIs of other lock services."""
