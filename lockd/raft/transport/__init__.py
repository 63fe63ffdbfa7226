"""Carries authenticated frames between peers over TCP.

Every node dials every other node. A Raft connection carries frames in one direction, from the node that dialled it. Two
nodes therefore have two connections, and never need to agree on which one to use. A snapshot is fetched on a separate
connection, so that it cannot delay a heartbeat.

A frame is a 4-byte big-endian length followed by the body. Every connection opens with three frames:

    acceptor    Challenge   a nonce
    dialler     Hello       both node IDs, the purpose, a nonce, and an HMAC of the secret over these and both nonces
    acceptor    Welcome     an HMAC of the secret with a different tag, or the reason for a refusal

While the secret is being replaced, a node has two. Its Hello then carries an HMAC for each, and one that the acceptor
knows is enough. The acceptor prefers the next secret, and uses the one that it chose for the Welcome.

Until its Hello is verified, a connection can cost one socket, a kilobyte of parsing and two seconds. The HMACs prove
who opened the connection, but do not protect later frames. On a network where others can write into a TCP stream, that
requires TLS (`Security`). With TLS both ends present a certificate before the Challenge, and it must name the member
that its owner claims to be. A peer then needs both the secret and its own certificate.

Both ends also identify their process by a random number. While a node is connected to the process at a peer's address,
it refuses any other process that dials with that peer's ID.

The Welcome also names the acceptor's cluster, so that a node learns of it even if a firewall keeps its peers out.

TCP delivers the frames of one connection in order and only once. A peer's new Raft connection closes its previous one
as soon as it is authenticated, and unread frames of the old one are dropped. The exception is a planned replacement
(`RAFT_NEXT`), which is not read until the dialler has finished sending on the old connection and closed it. An acceptor
requests such a replacement by sending an empty frame.
"""

from lockd.raft.transport.context import Address, LinkLimits
from lockd.raft.transport.link import TcpLink
from lockd.raft.transport.tls import Security, contexts

__all__ = ["Address", "LinkLimits", "Security", "TcpLink", "contexts"]
