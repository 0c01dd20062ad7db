# Values for the official NATS chart that add the gate pod (guard-gate.yaml) to its PodDisruptionBudget. They don't
# restart any server. They replace any podDisruptionBudget.patch of yours, so add its entries here.
#
# Keep this file, and pass it after your own values to every upgrade without --reuse-values. Otherwise Helm restores
# the chart's own budget, and the gate pod no longer blocks drains.
podDisruptionBudget:
  patch:
    - { op: remove, path: /spec/selector/matchLabels/app.kubernetes.io~1component }
    - op: add
      path: /spec/selector/matchExpressions
      value: [{ key: app.kubernetes.io/component, operator: In, values: [nats, metawatch-gate] }]
    # Without this, draining a node that runs both a server and the gate pod can hang: once the server is evicted, the
    # gate pod becomes unready and can no longer be evicted.
    - { op: add, path: /spec/unhealthyPodEvictionPolicy, value: AlwaysAllow }
