apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd-podgroup}
rules:
  - apiGroups: [scheduling.k8s.io]
    resources: [podgroups] # ffd creates one PodGroup per gang
    verbs: [create, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd-podgroup}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd-podgroup}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ffd-podgroup}
rules:
  - apiGroups: [scheduling.k8s.io]
    resources: [podgroups] # to report why a gang is pending
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ffd-podgroup}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ffd-podgroup}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
