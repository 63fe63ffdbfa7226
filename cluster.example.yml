# Three nodes on one host, for trying lockd out. `make run` starts them. To start them by hand, run this in three
# terminals, with --id 1, 2 and 3:
#   lockd serve --cluster cluster.example.yml --id 1
#
# In production, run one node per host and give every host the same file. A node finds its own entry by its address, or
# from --id or the environment variable LOCKD_ID. docs/reference/configuration.md describes all fields.

nodes:
  - id: 1
    host: 127.0.0.1
    port: 2080       # gRPC for clients
    http_port: 2081  # HTTP
    peer_port: 2082  # Raft, between nodes
  - id: 2
    host: 127.0.0.1
    port: 2090
    http_port: 2091
    peer_port: 2092
  - id: 3
    host: 127.0.0.1
    port: 2100
    http_port: 2101
    peer_port: 2102

# Clients and peers connect to `host`, and by default the node listens there too. Set `listen` and `peer_listen` in a
# container, or on Debian and Ubuntu, where a host's own name resolves to 127.0.1.1:
#   - {id: 1, host: db1, listen: 0.0.0.0, peer_listen: 0.0.0.0}

# To serve Redis lock libraries (docs/clients/redis.md), add a port to each node, such as `redis_port: 6380`.

# The data directory. The node's id is appended: ./lockd-data/1, …
data_dir: ./lockd-data

# The secret with which nodes authenticate each other. Required unless all nodes are on loopback. Use the same file on
# every host, and make it readable only by lockd's user.
# peer_secret_file: /etc/lockd/peer.secret

# For TLS and access tokens, see cluster.tls.example.yml.

# Set this to true to allow non-loopback addresses without TLS or authentication.
# insecure: false

# A follower starts an election if it does not hear from the leader for a random time between these two timeouts. A TTL
# must be at least twice the maximum, and heartbeat_ms less than a third of the minimum.
# election_timeout_min_ms: 400
# election_timeout_max_ms: 1000
# heartbeat_ms: 100

# A leader whose disk stays far slower than the others transfers leadership. To prefer some nodes as the leader, add a
# priority above 0 to their entries in `nodes`.
# slow_leader_steps_aside: true

# A node holds back routine renewals for up to this long, so that several share a log entry.
# renewal_delay_max_ms: 250
