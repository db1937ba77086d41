# What ffd may do here. Its service account is that of config/kubernetes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, get, list, watch, patch, delete]
  - apiGroups: [""]
    resources: [pods/log]
    verbs: [get]
  - apiGroups: [""]
    resources: [services] # one, which gives the replicas of gangs their names
    verbs: [create]
  - apiGroups: [""]
    resources: [configmaps] # the SDK, for images that lack it
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
