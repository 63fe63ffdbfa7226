"""This package carries calls to the cluster, retries them and renews leases. It does no I/O: a transport drives it."""
