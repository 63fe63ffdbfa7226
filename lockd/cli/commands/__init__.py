"""This package has one module for each `lockd` command or group of commands."""
