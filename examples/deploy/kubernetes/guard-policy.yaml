# Holds a rollout of the NATS chart while another server, or the pod of guard-gate.yaml, is not ready. It needs
# Kubernetes 1.30, and a cluster administrator to apply it. It holds for a release named `nats`, in the namespaces that
# have the label:
#   kubectl label namespace NAMESPACE metawatch-guard=on
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: metawatch-guard
spec:
  # An error holds the rollout: what could not be checked allows no stop.
  failurePolicy: Fail
  # Do not read the PodDisruptionBudget here. Once such a policy is deleted, the API server stops watching budgets until
  # it restarts, and the next policy sees stale ones (kubernetes/kubernetes#130887). It always watches pods.
  paramKind: { apiVersion: v1, kind: Pod }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # People may still delete a pod: that is the way out when the rollout is the cure. All controllers have the second
    # name where the controller manager runs without --use-service-account-credentials.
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
    # A gate pod that has ended stays listed beside its replacement, for example after its node was shut down.
    - name: replaced
      expression: >-
        params.metadata.labels['app.kubernetes.io/component'] == 'metawatch-gate'
        && params.status.phase in ['Failed', 'Succeeded']
  validations:
    # This must hold for each pod that the binding selects.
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
