# The three nodes of packaging/docker/compose.yml. They share a private network, so `insecure` lets them run without
# certificates.
nodes:
  - {id: 1, host: lockd1, http_port: 2081, listen: "::", peer_listen: "::"}
  - {id: 2, host: lockd2, http_port: 2081, listen: "::", peer_listen: "::"}
  - {id: 3, host: lockd3, http_port: 2081, listen: "::", peer_listen: "::"}

data_dir: /var/lib/lockd
peer_secret_file: /run/secrets/peer.secret
insecure: true
