# What matters here of the official chart, for where it cannot be had: its labels, budget, order and probes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: nats }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
---
apiVersion: v1
kind: Service
metadata: { name: nats }
spec:
  selector: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
  ports: [{ port: 4222 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: nats }
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
  template:
    metadata:
      labels: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats, app.kubernetes.io/component: nats }
    spec:
      terminationGracePeriodSeconds: 60
      containers:
        - name: nats
          image: nats
          startupProbe: { httpGet: { path: /healthz, port: 8222 }, initialDelaySeconds: 10, timeoutSeconds: 5 }
          readinessProbe:
            { httpGet: { path: "/healthz?js-server-only=true", port: 8222 }, initialDelaySeconds: 10, timeoutSeconds: 5 }
