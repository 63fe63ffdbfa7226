#!/bin/sh
# Creates a CA, a node certificate and a client certificate in the current directory. See docs/operations/security.md.
set -eu

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 \
    -subj "/CN=Example lockd CA 1" -addext keyUsage=critical,keyCertSign,cRLSign -keyout ca.key -out ca.crt

openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=lockd node 1" \
    -keyout node-1.key -out node-1.csr
cat > node-1.ext <<END
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = URI:urn:lockd:node:1, DNS:db1.example.com, IP:10.0.0.1
authorityKeyIdentifier = keyid
END
openssl x509 -req -in node-1.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 365 \
    -extfile node-1.ext -out node-1.crt

openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=backup" \
    -keyout client-backup.key -out client-backup.csr
cat > client-backup.ext <<END
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = clientAuth
subjectAltName = URI:urn:lockd:client:backup
authorityKeyIdentifier = keyid
END
openssl x509 -req -in client-backup.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 365 \
    -extfile client-backup.ext -out client-backup.crt
