"""Shell completion for `lockd`."""
