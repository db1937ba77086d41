apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd-secrets}
rules:
  - apiGroups: [""]
    resources: [secrets] # one for each pod that uses stored secrets; Kubernetes deletes it with the pod
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd-secrets}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd-secrets}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
