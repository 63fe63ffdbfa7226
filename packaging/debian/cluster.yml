# A single node that serves only this machine. To set up a cluster, follow /usr/share/doc/lockd/cluster.md, put the same
# file on each host, and run: systemctl restart --no-block lockd
nodes:
  - {id: 1, host: 127.0.0.1, port: 2080, http_port: 2081}

data_dir: /var/lib/lockd
