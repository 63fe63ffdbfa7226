# Three nodes on one host, with TLS and access tokens. Create the CA, certificates and secrets in ./pki:
#   lockd certs init --cluster cluster.tls.example.yml
# Then run this in three terminals, with --id 1, 2 and 3:
#   lockd serve --cluster cluster.tls.example.yml --id 1
# Clients need pki/ca.crt and an access token, such as pki/admin.token. See docs/operations/security.md.

nodes:
  - {id: 1, host: 127.0.0.1, port: 2080, http_port: 2081, peer_port: 2082}
  - {id: 2, host: 127.0.0.1, port: 2090, http_port: 2091, peer_port: 2092}
  - {id: 3, host: 127.0.0.1, port: 2100, http_port: 2101, peer_port: 2102}

data_dir: ./lockd-data

# Nodes authenticate each other with this secret, in addition to their certificates.
peer_secret_file: pki/peer.secret

tls:
  ca: pki/ca.crt               # one or more trusted CA certificates
  cert: pki/node-{id}.crt      # {id} is replaced by the node's id
  key: pki/node-{id}.key       # mode 0600
  client_certificates: none    # use "required" to make clients present a certificate

auth:
  tokens:
    - {name: admin, role: admin, file: pki/admin.token}
    # The role is read, lock or admin. `prefixes` restricts a token to locks whose names start with one of them. Instead
    # of a file, you can give the secret's hash: printf %s SECRET | sha256sum
    # - {name: ci, role: lock, prefixes: [ci/, db/], sha256: 64 hexadecimal digits}
