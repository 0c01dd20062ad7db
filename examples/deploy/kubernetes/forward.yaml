# Runs `metawatch forward`, which sends alerts to Alertmanager. Use it with deployment.yaml or the sidecars, whose
# Secret it shares. Any other user must be allowed to subscribe to metawatch.alert.> and metawatch.heartbeat.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metawatch-forward
  labels: { app.kubernetes.io/name: metawatch-forward }
spec:
  # Run two or three forwarders per NATS system; together they page once. If a supercluster spans several Kubernetes
  # clusters, run one replica in each of two or three of them.
  replicas: 2
  # An old pod stops only after its replacement has run for 30 seconds, so a wrong image or flag leaves the old
  # forwarders running.
  minReadySeconds: 30
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: metawatch-forward }
  template:
    metadata:
      labels: { app.kubernetes.io/name: metawatch-forward }
      # Without this, the emptyDir would prevent cluster-autoscaler from removing the node.
      annotations: { cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state }
    spec:
      # Replicas share a node only if there is no other. matchLabelKeys keeps them apart after a rollout too, because
      # the pods that are about to be replaced don't count.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: { app.kubernetes.io/name: metawatch-forward }
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: { app.kubernetes.io/name: metawatch-forward }
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: forward
          image: metawatch:2.1.0
          args:
            - forward
            # List every Alertmanager pod, because they don't share alerts and a Service would reach only one of them.
            # These are the Prometheus Operator's addresses for an Alertmanager named `main` in the namespace `monitoring`.
            - --alertmanager=http://alertmanager-main-0.alertmanager-operated.monitoring:9093
            - --alertmanager=http://alertmanager-main-1.alertmanager-operated.monitoring:9093
            - --alertmanager=http://alertmanager-main-2.alertmanager-operated.monitoring:9093
          env:
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            # For TLS, use tls:// above. With a private CA, add it to the Secret and uncomment this line.
            # - { name: METAWATCH_TLSCA, value: /etc/metawatch/ca.crt }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # To use a credentials file or an NKey from the Secret, replace these two with METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
            - { name: METAWATCH_FORWARD_STATE, value: /state/forward.json }
            # Recommended: a dead man's switch, which pages you when no forwarder can. Before you apply this file, run
            #   kubectl create secret generic metawatch-ping --from-literal=url=PING_URL
            - name: METAWATCH_PING_URL
              valueFrom:
                secretKeyRef: { name: metawatch-ping, key: url, optional: true }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 128Mi }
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
        - name: state
          emptyDir: { sizeLimit: 64Mi }
