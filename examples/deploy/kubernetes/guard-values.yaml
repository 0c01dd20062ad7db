# Values for the official NATS chart that add the gate pod (guard-gate.yaml) to its PodDisruptionBudget. They don't
# restart any server.
#
# Keep this file, and pass it after your own values to every upgrade without --reuse-values. Otherwise Helm restores
# the chart's own budget, and the gate pod no longer blocks drains.
metawatchGuard:
  # Replaces the whole spec of the budget. Kubernetes counts the gate pod like a server, so any other limit, such as
  # minAvailable: 2, would allow evictions while the gate pod is unready.
  budget:
    maxUnavailable: 1
    selector:
      # These must be the labels of the NATS pods, and the same as in guard-gate.yaml and guard-policy.yaml.
      matchLabels: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats }
      matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [nats, metawatch-gate] }]
    # Without this, draining a node that runs both a server and the gate pod can hang: once the server is evicted, the
    # gate pod becomes unready and can no longer be evicted.
    unhealthyPodEvictionPolicy: AlwaysAllow

# You don't need to edit this template. Helm replaces lists instead of merging them, so it appends to your patch.
podDisruptionBudget:
  addMetawatch:
    $tplYamlSpread: |
      {{- $budget := .Values.metawatchGuard.budget }}
      {{- if not .Values.podDisruptionBudget.enabled }}
        {{- fail "metawatch: the guard blocks drains through the chart's PodDisruptionBudget. Set podDisruptionBudget.enabled to true, and delete any other budget for the NATS pods" }}
      {{- end }}
      {{- range $label, $value := omit (include "nats.selectorLabels" $ | fromYaml) "app.kubernetes.io/component" }}
        {{- if ne (toString $value) (get $budget.selector.matchLabels $label | toString) }}
          {{- fail (printf "metawatch: the guard would block nothing, because the NATS pods have the label %s: %v. Set that label in guard-values.yaml, guard-gate.yaml and guard-policy.yaml, and apply all three" $label $value) }}
        {{- end }}
      {{- end }}
      {{- $own := (include "nats.loadMergePatch" (merge (dict "file" "pod-disruption-budget.yaml" "ctx" $) .Values.podDisruptionBudget) | fromYaml).spec }}
      {{- $servers := .Values.config.cluster.enabled | ternary (int .Values.config.cluster.replicas) 1 }}
      {{- $required := toString $own.minAvailable | trimSuffix "%" | atoi }}
      {{- if hasSuffix "%" (toString $own.minAvailable) }}
        {{- $required = div (add (mul $required $servers) 99) 100 }}
      {{- end }}
      {{- if or (ge $required $servers) (has (toString $own.maxUnavailable) (list "0" "0%")) }}
        {{- fail "metawatch: your PodDisruptionBudget allows no eviction, and the guard would allow one. It already blocks every drain, so omit guard-values.yaml" }}
      {{- end }}
      patch: {{ append (.Values.podDisruptionBudget.patch | default list) (dict "op" "add" "path" "/spec" "value" $budget) | toJson }}
