# Runs two watchers, one active and one standby, for NATS servers with or without the Helm chart, in this cluster or
# outside it. The manual's Kubernetes guide compares this layout with the sidecars in nats-values.yaml, and has the steps
# for switching from those, or from a Deployment of watchers.
#
# Add the user `metawatch` to the servers, set METAWATCH_SYSTEM below, and then run:
#   kubectl create secret generic metawatch --from-file=password &&
#   kubectl apply --filename deployment.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: metawatch
  labels: { app.kubernetes.io/name: metawatch }
spec:
  replicas: 2
  serviceName: metawatch
  # No watcher is ready during an outage, and the second must not wait for the first.
  podManagementPolicy: Parallel
  # Gives a restarted watcher time to rejoin before a rollout stops the other. With Parallel, Kubernetes ignores this
  # before 1.34, and continues as soon as the pod is ready.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: metawatch }
  template:
    metadata:
      labels: { app.kubernetes.io/name: metawatch }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: metawatch }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: metawatch }
      containers:
        - name: metawatch
          image: metawatch:2.1.0
          args: [run]
          env:
            # Required: the name of this NATS system in notifications, such as prod-east. It must be unique among your
            # systems. The watchers don't start until you replace this value.
            - { name: METAWATCH_SYSTEM, value: "<a unique name>" }
            - name: METAWATCH_CONNECTION_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            # For TLS, use tls:// above. With a private CA, add it to the Secret and uncomment this line.
            # - { name: METAWATCH_TLSCA, value: /etc/metawatch/ca.crt }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # Credentials are read on every connection attempt, so you don't need to restart after updating the Secret.
            # To use a credentials file or an NKey from the Secret, replace these two with METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
            - { name: METAWATCH_STATE, value: /state/metawatch.json }
            # After a server announces its shutdown, its alert remains a warning for this long.
            - { name: METAWATCH_PLANNED_GRACE, value: 5m }
            # Serves metrics and probes over IPv4 and IPv6, but the status page only to `kubectl port-forward`.
            - { name: METAWATCH_LISTEN, value: "[::]:7778" }
          ports:
            - { name: metawatch, containerPort: 7778 }
          # Succeeds as long as the process is working, even if no server is reachable.
          livenessProbe:
            httpGet: { path: /healthz, port: metawatch }
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # Succeeds while the watcher can see the servers.
          readinessProbe:
            httpGet: { path: /readyz, port: metawatch }
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            # A watcher needs about 25 MB for every 10,000 streams and consumers.
            limits: { memory: 512Mi }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: login, mountPath: /etc/metawatch, readOnly: true }
            - { name: state, mountPath: /state }
      volumes:
        - name: login
          secret: { secretName: metawatch, defaultMode: 0440 }
  # Keeps the open incidents and the list of streams, so that you are paged if the streams are lost while both watchers
  # are down. Add a storageClassName if your cluster has no default class.
  volumeClaimTemplates:
    - metadata: { name: state }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
# Includes unready pods, because a watcher's metrics matter most when it can't see the servers.
apiVersion: v1
kind: Service
metadata:
  name: metawatch
  labels: { app.kubernetes.io/name: metawatch }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: metawatch }
  ports:
    - { name: metawatch, port: 7778, targetPort: metawatch }
