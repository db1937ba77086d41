apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd-volcano}
rules:
  - apiGroups: [scheduling.volcano.sh]
    resources: [podgroups] # ffd creates one PodGroup per attempt
    verbs: [create, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd-volcano}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd-volcano}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ffd-volcano}
rules:
  - apiGroups: [scheduling.volcano.sh]
    resources: [podgroups]
    verbs: [list, watch]
  - apiGroups: [scheduling.volcano.sh]
    resources: [queues]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [events] # Volcano explains why a PodGroup is pending only in events
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ffd-volcano}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ffd-volcano}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
