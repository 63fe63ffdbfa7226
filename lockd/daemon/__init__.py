"""Builds and runs one node. This package wires all the other layers together."""
