# The gate pod, which is ready only while it would be safe to stop any one NATS server. While it isn't ready,
# guard-policy.yaml blocks rollouts and guard-values.yaml blocks drains. It assumes a release named `nats`, and uses the
# Secret `metawatch`. To disable it:
#   kubectl scale deployment metawatch-gate --replicas 0
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metawatch-gate
  labels: { app.kubernetes.io/name: metawatch-gate }
spec:
  replicas: 1
  # A second ready pod would allow two servers to stop, and a moment without any pod would allow an unchecked stop.
  strategy:
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
  selector:
    matchLabels: { app.kubernetes.io/instance: nats, app.kubernetes.io/component: metawatch-gate }
  template:
    metadata:
      # The PodDisruptionBudget selects the first two labels. The Services also require `component: nats`, so they
      # don't send clients here.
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
          image: metawatch:2.1.0
          # The readiness probe does the checking. This command only keeps the container running and logs alerts.
          args: [listen]
          env:
            - { name: METAWATCH_SERVER, value: "nats://nats:4222" }
            # For TLS, use tls:// above. With a private CA, add it to the Secret and uncomment this line.
            # - { name: METAWATCH_TLSCA, value: /etc/metawatch/ca.crt }
            - { name: METAWATCH_INBOX_PREFIX, value: _METAWATCH }
            # To use a credentials file or an NKey from the Secret, replace these two with METAWATCH_CREDS or METAWATCH_NKEY.
            - { name: METAWATCH_USER, value: metawatch }
            - { name: METAWATCH_PASSWORD, value: "file:///etc/metawatch/password" }
          # The probe must fail before a restarted server becomes ready, which the chart allows after 10 s.
          readinessProbe:
            exec:
              # This also fails while a restart would lose messages, as with an R1 memory stream. Flags that you can add:
              #   --group=DOMAIN                      if you have leaf nodes in other JetStream domains
              #   --ignore=ACCOUNT/STREAM             this stream may lose its messages or its quorum
              #   --keep-messages=false               accept every loss that a restart is known to cause
              #   --accept-difference=ACCOUNT/STREAM  nobody needs the extra messages of this stream's fullest replica
              #   --next-version=2.14.5               to leave nats-server 2.12.14 or 2.14.4; change its image first
              command: [/metawatch, ok-to-stop, --any]
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 512Mi }
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: login, mountPath: /etc/metawatch, readOnly: true }
      volumes:
        - name: login
          secret: { secretName: metawatch, defaultMode: 0440 }
