# Blocks a rollout of the NATS chart while another server or the gate pod (guard-gate.yaml) is not ready. Requires
# Kubernetes 1.30 or later and cluster administrator rights. It applies to releases named `nats` in labeled namespaces:
#   kubectl label namespace NAMESPACE metawatch-guard=on
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: metawatch-guard
spec:
  # Block the rollout if the policy can't be evaluated.
  failurePolicy: Fail
  # Don't use the PodDisruptionBudget as the parameter. When such a policy is deleted, the API server stops watching
  # budgets until it restarts, so the next policy sees stale ones (kubernetes/kubernetes#130887). Pods are always watched.
  paramKind: { apiVersion: v1, kind: Pod }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # Only the controller is blocked, so you can still delete a pod when the rollout would repair it. The second name
    # applies if the controller manager runs without --use-service-account-credentials.
    - name: by-a-rollout
      expression: >-
        request.userInfo.username
        in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: of-a-serving-pod
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && has(oldObject.status.conditions)
        && oldObject.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
  variables:
    - name: ready
      expression: >-
        !has(params.metadata.deletionTimestamp) && has(params.status.conditions)
        && params.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
    # A terminated gate pod remains listed next to its replacement, for example after a node shutdown.
    - name: replaced
      expression: >-
        params.metadata.labels['app.kubernetes.io/component'] == 'metawatch-gate'
        && params.status.phase in ['Failed', 'Succeeded']
  validations:
    # Evaluated for each pod that the binding selects.
    - expression: variables.ready || variables.replaced
      messageExpression: "params.metadata.name + ' is not ready; see `metawatch ok-to-stop --any`'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: metawatch-guard
spec:
  policyName: metawatch-guard
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: { app.kubernetes.io/name: nats, app.kubernetes.io/instance: nats }
      matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [nats, metawatch-gate] }]
    parameterNotFoundAction: Allow
  matchResources:
    namespaceSelector:
      matchLabels: { metawatch-guard: "on" }
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: nats
        app.kubernetes.io/instance: nats
        app.kubernetes.io/component: nats
