# One pod that is ready while any one NATS server may stop. While it is not, guard-policy.yaml holds rollouts, and
# guard-values.yaml holds drains. It is for a release named `nats`, and takes the secret `metawatch`. To switch it off:
#   kubectl scale deployment metawatch-gate --replicas 0
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metawatch-gate
  labels: { app.kubernetes.io/name: metawatch-gate }
spec:
  replicas: 1
  # A second ready pod would let two servers go, and a moment without any pod would open the gate.
  strategy:
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
  selector:
    matchLabels: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: metawatch-gate }
  template:
    metadata:
      # The budget selects by the first two. The services also need `component: nats`, so no client comes here.
      labels:
        app.kubernetes.io/name: nats
        app.kubernetes.io/instance: nats
        app.kubernetes.io/component: metawatch-gate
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
      containers:
        - name: gate
          image: metawatch:0.7.0
          # The probe does the work. This keeps the container running, and logs the alerts.
          args: [listen]
          env:
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # For a credentials file or an NKey in the secret, replace these two by METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
          # The gate must close before a restarted server is ready, which the chart allows after 10 s.
          readinessProbe:
            exec:
              # With leaf nodes of other JetStream domains, add --group DOMAIN.
              command: [/metawatch, ok-to-stop, --any]
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 256Mi }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: login, mountPath: /etc/metawatch, readOnly: true }
      volumes:
        - name: login
          secret: { secretName: metawatch, defaultMode: 0440 }
