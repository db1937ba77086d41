apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: ffd-kueue}
rules:
  - apiGroups: [kueue.x-k8s.io]
    resources: [workloads] # Kueue keeps a task's pods until ffd deletes their Workload
    verbs: [delete]
  - apiGroups: [kueue.x-k8s.io]
    resources: [localqueues] # `ffd doctor` checks that the queue exists
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ffd-kueue}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ffd-kueue}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ffd-kueue}
rules:
  - apiGroups: [kueue.x-k8s.io]
    resources: [workloads] # to report why a task is pending
    verbs: [list, watch]
  - apiGroups: [kueue.x-k8s.io]
    resources: [resourceflavors] # to match nodes to flavors by their labels
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ffd-kueue}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ffd-kueue}
subjects: [{kind: ServiceAccount, name: ffd, namespace: ffd}]
