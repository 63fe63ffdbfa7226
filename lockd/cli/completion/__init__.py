"""This package provides shell completion for `lockd`."""
