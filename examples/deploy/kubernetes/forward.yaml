# Posts alerts to an Alertmanager: `metawatch forward`, next to deployment.yaml or to the chart. It uses the
# same secret; any user that may subscribe to metawatch.alert.> and metawatch.heartbeat will do.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metawatch-forward
  labels: { app.kubernetes.io/name: metawatch-forward }
spec:
  # Either forwarder may fail with its node. Together they page once.
  replicas: 2
  strategy: { type: Recreate }
  selector:
    matchLabels: { app.kubernetes.io/name: metawatch-forward }
  template:
    metadata:
      labels: { app.kubernetes.io/name: metawatch-forward }
      # Otherwise the emptyDir keeps cluster-autoscaler from removing the node.
      annotations: { cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state }
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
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
          image: metawatch:0.7.0
          args:
            - forward
            # One line for each pod of your Alertmanager: they do not pass alerts to each other, and a service reaches
            # only one. These are the addresses that the Prometheus operator gives `main` in the namespace `monitoring`.
            - --alertmanager=http://alertmanager-main-0.alertmanager-operated.monitoring:9093
            - --alertmanager=http://alertmanager-main-1.alertmanager-operated.monitoring:9093
            - --alertmanager=http://alertmanager-main-2.alertmanager-operated.monitoring:9093
          env:
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # For a credentials file or an NKey in the secret, replace these two by METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
            - { name: METAWATCH_FORWARD_STATE, value: /state/forward.json }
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
