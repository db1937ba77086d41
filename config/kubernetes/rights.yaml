# No secrets, no exec, nothing outside the namespace but looking. The tests run with exactly these rights.
apiVersion: v1
kind: ServiceAccount
metadata: {name: ffd, namespace: ffd}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd, namespace: ffd}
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
metadata: {name: ffd, namespace: ffd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ffd}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [pods] # what others take of the nodes; without it, ffd finds out by being refused
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ffd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ffd}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
