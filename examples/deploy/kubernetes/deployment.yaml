# Two watchers that do not run next to a server: one is active and one stands by. For NATS servers that do not come from a
# chart, or that run outside this cluster. Fill in METAWATCH_SYSTEM below, and then:
#   kubectl create secret generic metawatch --from-file=password
#   kubectl apply --filename deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metawatch
  labels: { app.kubernetes.io/name: metawatch }
spec:
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: metawatch }
  template:
    metadata:
      labels: { app.kubernetes.io/name: metawatch }
      # Otherwise the emptyDir keeps cluster-autoscaler from removing the node.
      annotations: { cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state }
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
      containers:
        - name: metawatch
          image: metawatch:0.7.0
          args: [run]
          env:
            # Required: the name of this NATS system in pages, such as prod-east. No other system that pages you may
            # have it. The watchers do not start until you have replaced this value.
            - { name: METAWATCH_SYSTEM, value: "<a unique name>" }
            - name: METAWATCH_CONNECTION_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # The login is read again at every connect, so a new secret needs no new pod.
            # For a credentials file or an NKey in the secret, replace these two by METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
            # Keeps open incidents when the container restarts. When the whole pod is replaced, the other watcher has them.
            - { name: METAWATCH_STATE, value: /state/metawatch.json }
            # A server that announces its stop is only a warning for this long.
            - { name: METAWATCH_PLANNED_GRACE, value: 5m }
            # The status page and the metrics have no login, and other pods can read them.
            - { name: METAWATCH_LISTEN, value: "0.0.0.0:7778" }
          ports:
            - { name: metawatch, containerPort: 7778 }
          # Alive as long as the process works, even if no server can be reached.
          livenessProbe:
            httpGet: { path: /healthz, port: metawatch }
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          # Ready while it sees the servers.
          readinessProbe:
            httpGet: { path: /readyz, port: metawatch }
            periodSeconds: 5
            timeoutSeconds: 3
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
---
# A watcher that sees nothing is not ready, but that is when its numbers matter most: Prometheus gets them all the same.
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
