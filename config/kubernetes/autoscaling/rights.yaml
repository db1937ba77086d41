apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd, namespace: ffd-autoscaling}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, list, watch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd, namespace: ffd-autoscaling}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
