# Values for the official NATS chart that count the pod of guard-gate.yaml in its PodDisruptionBudget. They change
# nothing else, so no server restarts. Give your own values with them (--reuse-values). They replace a
# podDisruptionBudget.patch of yours: add its entries here.
podDisruptionBudget:
  patch:
    - { op: remove, path: /spec/selector/matchLabels/app.kubernetes.io~1component }
    - op: add
      path: /spec/selector/matchExpressions
      value: [{ key: app.kubernetes.io/component, operator: In, values: [nats, metawatch-gate] }]
    # Otherwise a drain of a node with both the gate and a server can wait for ever: the server goes first, the gate
    # closes, and then may not be evicted.
    - { op: add, path: /spec/unhealthyPodEvictionPolicy, value: AlwaysAllow }
