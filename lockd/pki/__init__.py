"""Creates, checks and watches the TLS certificates of nodes and clients."""
