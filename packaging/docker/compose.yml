# Three nodes on one machine, for development. Run these commands in this directory:
#   head -c 32 /dev/urandom | base64 > peer.secret
#   chmod 644 peer.secret cluster.yml
#   docker compose up --build --wait
#   export LOCKD_ENDPOINTS=127.0.0.1:2080,127.0.0.1:2090,127.0.0.1:2100
#   lockd status
# Compose mounts both files with the owner and mode that they have on the host, and the nodes run as user 10001.
# If you stop the leader, as with `docker compose stop lockd2`, it transfers leadership first.
x-node: &node
  build: {context: ../.., dockerfile: packaging/docker/Dockerfile}
  configs: [{source: cluster, target: /etc/lockd/cluster.yml}]
  secrets: [{source: peer, target: peer.secret}]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 15s

services:
  lockd1:
    <<: *node
    environment: {LOCKD_ID: "1"}
    ports: ["127.0.0.1:2080:2080", "127.0.0.1:2081:2081"]
    volumes: [data1:/var/lib/lockd]
  lockd2:
    <<: *node
    environment: {LOCKD_ID: "2"}
    ports: ["127.0.0.1:2090:2080", "127.0.0.1:2091:2081"]
    volumes: [data2:/var/lib/lockd]
  lockd3:
    <<: *node
    environment: {LOCKD_ID: "3"}
    ports: ["127.0.0.1:2100:2080", "127.0.0.1:2101:2081"]
    volumes: [data3:/var/lib/lockd]

configs:
  cluster: {file: cluster.yml}
secrets:
  peer: {file: peer.secret}
volumes: {data1: , data2: , data3: }
