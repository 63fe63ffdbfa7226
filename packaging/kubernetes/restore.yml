# A new volume for the pod lockd-0, and an idle pod in which you can run `lockd restore` on that volume.
# See docs/runbooks.md#restoring-on-kubernetes. Use the same image, namespace and storage as in lockd.yml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-lockd-0, namespace: lockd, labels: {app: lockd}}  # the StatefulSet finds it by its name
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: lockd-restore, namespace: lockd}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1  # as process 1, sleep ignores SIGTERM
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    fsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: lockd
      image: lockd
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      resources:
        requests: {cpu: 500m, memory: 512Mi}
        limits: {memory: 1Gi}
      volumeMounts:
        - {name: data, mountPath: /var/lib/lockd}
        - {name: cluster, mountPath: /etc/lockd, readOnly: true}
        - {name: secrets, mountPath: /etc/lockd/secrets, readOnly: true}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-lockd-0}}
    - {name: cluster, configMap: {name: lockd}}
    - {name: secrets, secret: {secretName: lockd, defaultMode: 0440}}
