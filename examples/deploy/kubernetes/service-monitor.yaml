# Tells the Prometheus Operator to scrape the watchers in deployment.yaml.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: metawatch
  labels: { app.kubernetes.io/name: metawatch }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: metawatch }
  endpoints:
    - port: metawatch
      path: /metrics
      interval: 15s
