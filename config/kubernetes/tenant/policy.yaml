# Prevent task impersonation. ffd identifies a task by the pod's ffd/owner label and ffd/replica annotation.
# Only accounts that can create pods in the `ffd` namespace may set or change these two fields.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: ffd-tenants}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}
  variables:
    - name: newIdentity
      expression: >-
        [object.metadata.?labels[?'ffd/owner'].orValue(''), object.metadata.?annotations[?'ffd/replica'].orValue('')]
    - name: oldIdentity
      expression: >-
        oldObject == null ? ['', ''] :
        [oldObject.metadata.?labels[?'ffd/owner'].orValue(''), oldObject.metadata.?annotations[?'ffd/replica'].orValue('')]
  validations:
    - expression: >-
        variables.newIdentity == variables.oldIdentity ||
        authorizer.group('').resource('pods').namespace('ffd').check('create').allowed()
      message: only ffd may set or change the ffd/owner label and the ffd/replica annotation
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: ffd-tenants}
spec:
  policyName: ffd-tenants
  validationActions: [Deny]
  matchResources:
    namespaceSelector: {matchLabels: {ffd/tenant: "yes"}}
