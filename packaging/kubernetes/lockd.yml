# Three nodes in the namespace `lockd`, each with its own volume. Kubernetes may evict only one at a time.
#
# Build the image from packaging/docker/Dockerfile, push it to your registry, and put its name and tag in `image` below.
# Then copy this file to an empty directory, and run these commands there:
#   sed -n '/^  cluster.yml:/,/^---/s/^    //p' lockd.yml > cluster.yml
#   lockd certs init --cluster cluster.yml
#   kubectl create namespace lockd
#   kubectl create secret generic lockd --namespace lockd \
#     --from-file=secrets/ca.crt --from-file=secrets/peer.secret --from-file=secrets/admin.token \
#     --from-file=secrets/node-1.crt --from-file=secrets/node-2.crt --from-file=secrets/node-3.crt \
#     --from-file=secrets/node-1.key --from-file=secrets/node-2.key --from-file=secrets/node-3.key
#   kubectl apply --filename lockd.yml
# The paths in cluster.yml are relative to it, so they work both there and in the pods. Keep secrets/ca.key, which
# renews the certificates and is not uploaded.
#
# The hosts have the form POD.SERVICE.NAMESPACE.svc. For another namespace, change them as well as each `namespace`.
apiVersion: v1
kind: ConfigMap
metadata: {name: lockd, namespace: lockd}
data:
  cluster.yml: |
    nodes:
      - {id: 1, host: lockd-0.lockd.lockd.svc, http_port: 2081, listen: "::", peer_listen: "::"}
      - {id: 2, host: lockd-1.lockd.lockd.svc, http_port: 2081, listen: "::", peer_listen: "::"}
      - {id: 3, host: lockd-2.lockd.lockd.svc, http_port: 2081, listen: "::", peer_listen: "::"}
    data_dir: /var/lib/lockd
    peer_secret_file: secrets/peer.secret
    tls:
      ca: secrets/ca.crt
      cert: secrets/node-{id}.crt
      key: secrets/node-{id}.key
    auth:
      tokens:
        - {name: admin, role: admin, file: secrets/admin.token}
---
apiVersion: v1
kind: Service
metadata: {name: lockd, namespace: lockd, labels: {app: lockd}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes must find each other before they are ready
  selector: {app: lockd}
  ports:
    - {name: clients, port: 2080}
    - {name: http, port: 2081}
    - {name: nodes, port: 2082}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lockd, namespace: lockd}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: lockd}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: lockd, namespace: lockd}
spec:
  serviceName: lockd
  replicas: 3
  podManagementPolicy: Parallel  # the first nodes wait for each other
  # A rolling update ignores the disruption budget, and can take the quorum away. Run ./restart to apply changes.
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: lockd}}
  template:
    metadata: {labels: {app: lockd}}
    spec:
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: lockd}}
      containers:
        - name: lockd
          image: lockd
          # lockd-0 is node 1, and so on.
          command: [sh, -c, 'LOCKD_ID=$((${HOSTNAME##*-} + 1)) exec lockd serve --cluster /etc/lockd/cluster.yml']
          ports:
            - {name: clients, containerPort: 2080}
            - {name: http, containerPort: 2081}
            - {name: nodes, containerPort: 2082}
          # Probes that restart a node must not use /readyz, which fails throughout the grace period of a restore.
          startupProbe: {httpGet: {path: /livez, port: http, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 150}
          livenessProbe: {httpGet: {path: /livez, port: http, scheme: HTTPS}, periodSeconds: 10, timeoutSeconds: 5}
          # A new pod has a new address, but DNS caches can give its peers the old one for 30 s. The delay keeps the
          # next pod from being evicted during that time. Raise it if your DNS caches answers for longer.
          readinessProbe: {httpGet: {path: /readyz, port: http, scheme: HTTPS}, periodSeconds: 5, initialDelaySeconds: 35}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/lockd}
            - {name: cluster, mountPath: /etc/lockd, readOnly: true}  # a file mounted with subPath is never updated
            - {name: secrets, mountPath: /etc/lockd/secrets, readOnly: true}
      volumes:
        - {name: cluster, configMap: {name: lockd}}
        - {name: secrets, secret: {secretName: lockd, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
