"""This package is a gRPC client on `h2` and plain sockets. It knows nothing of locks, and treats messages as bytes.

`protocol.py` and `flow.py` implement the specification without I/O. A `Connection` adds a socket and TLS, and a
`Channel` connects to one host whenever a call needs it.
docs/adr/0053 says why the client does not use grpcio.
"""
