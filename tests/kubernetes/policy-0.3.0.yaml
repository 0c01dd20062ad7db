# The policy of release 0.3.0, which read the budget. The upgrade starts from it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: metawatch-guard
spec:
  # An error allows the deletion, as if there were no guard.
  failurePolicy: Ignore
  paramKind: { apiVersion: policy/v1, kind: PodDisruptionBudget }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods] }
  matchConditions:
    # People may still delete a pod: that is the way out when the rollout is the cure.
    - name: by-a-rollout
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'
    - name: of-a-serving-pod
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && has(oldObject.status.conditions)
        && oldObject.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    - expression: params.status.disruptionsAllowed > 0
      message: the NATS disruption budget is used up; see `metawatch ok-to-stop --any`
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: metawatch-guard
spec:
  policyName: metawatch-guard
  validationActions: [Deny]
  paramRef: { name: nats, parameterNotFoundAction: Allow }
  matchResources:
    namespaceSelector:
      matchLabels: { metawatch-guard: "on" }
    objectSelector:
      matchLabels:
        app.kubernetes.io/name: nats
        app.kubernetes.io/instance: nats
        app.kubernetes.io/component: nats
